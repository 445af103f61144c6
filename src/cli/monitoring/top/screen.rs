//! The state and key handling of `pkgctl top`, without I/O.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use serde_json::{Value, json};

use crate::api::route::{Route, Target};
use crate::api::types::overview::{Overview, PackageSummary};
use crate::engine::reporting::incident::Incident;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::forecast::Forecast;
use crate::package::{NodeName, PackageName};

/// Rows that PgUp and PgDn move by; small enough for any terminal.
const PAGE: usize = 10;

/// An action on a package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Run(PackageName),
    /// Stop the package on its owner, so that a standby takes over.
    Stop(PackageName),
    /// Stop the package on all nodes.
    Halt(PackageName),
    /// Move the package to this node, or to the preferred standby.
    Move(PackageName, Option<NodeName>),
}

impl Action {
    /// The text of the confirmation prompt, without the question mark.
    pub fn title(&self) -> String {
        match self {
            Action::Run(name) => format!("run {name}"),
            Action::Stop(name) => format!("stop {name} on its owner"),
            Action::Halt(name) => format!("stop {name} everywhere"),
            Action::Move(name, Some(to)) => format!("move {name} to {to}"),
            Action::Move(name, None) => format!("move {name}"),
        }
    }

    /// The query string for a preview from `/v1/plan`.
    pub fn query(&self) -> String {
        match self {
            Action::Run(name) => format!("run={name}"),
            Action::Stop(name) => format!("stop={name}"),
            Action::Halt(name) => format!("halt={name}"),
            Action::Move(name, Some(to)) => format!("move={name}&node={to}"),
            Action::Move(name, None) => format!("move={name}"),
        }
    }

    /// The request's route.
    pub fn target(&self) -> Target {
        match self {
            Action::Run(name) => Route::RunPackage.of(name),
            Action::Stop(name) | Action::Halt(name) => Route::StopPackage.of(name),
            Action::Move(name, _) => Route::MovePackage.of(name),
        }
    }

    /// The body for `/v1/outcome`, from the response to the request.
    pub fn operation(&self, mut response: Value) -> Value {
        let (operation, package) = match self {
            Action::Run(name) => ("run", name),
            Action::Stop(name) => ("stop", name),
            Action::Halt(name) => ("halt", name),
            Action::Move(name, _) => ("move", name),
        };
        if let Some(fields) = response.as_object_mut() {
            fields.insert("operation".to_owned(), operation.into());
            fields.insert("package".to_owned(), package.as_str().into());
        }
        response
    }

    /// The request body.
    pub fn body(&self) -> Value {
        match self {
            Action::Run(_) => json!({}),
            Action::Stop(_) => json!({"scope": "owner"}),
            Action::Halt(_) => json!({"scope": "everywhere"}),
            Action::Move(_, to) => json!({ "to": to }),
        }
    }
}

/// The content of a package's detail view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detail {
    pub view: PackageView,
    /// Oldest first.
    pub past: Vec<Incident>,
}

/// The result of a request to the agent.
#[derive(Debug)]
pub enum Update {
    Overview {
        /// The ETag for the next long poll.
        tag: String,
        overview: Box<Overview>,
    },
    /// The overview is unchanged.
    Same {
        tag: String,
    },
    /// The overview request failed.
    Lost(String),
    Package(Detail),
    /// An action's preview, or the reason why the action is refused.
    Previewed {
        action: Action,
        forecast: Result<Forecast, String>,
    },
    /// The cluster has accepted an action. `operation` is the body for `/v1/outcome`.
    Accepted {
        action: Action,
        operation: Value,
    },
    /// Text for the bottom of the screen.
    Message(String),
}

impl Update {
    /// An action's outcome, which is a word of the API.
    pub fn ended(action: &Action, outcome: &str, reason: &str) -> Self {
        Self::Message(format!("{}: {}: {reason}", action.title(), outcome.replace('_', " ")))
    }
}

/// Work for the event loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Nothing,
    Quit,
    /// Fetch a package's details.
    FetchDetail(PackageName),
    Preview(Action),
    Perform(Action),
    AwaitOutcome(Action, Value),
}

/// The panel that covers the package list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Overlay {
    None,
    Help,
    Package(Box<Detail>),
    /// The confirmation prompt for an action, with its preview.
    Confirm(Action, Result<Forecast, String>),
}

/// The state of the display.
#[derive(Debug)]
pub struct Screen {
    pub overview: Overview,
    /// The error of the last overview request, if it failed.
    pub lost: Option<String>,
    pub selected: Option<PackageName>,
    /// Only packages with these words are listed.
    pub filter: String,
    /// The filter is being typed.
    pub edits_filter: bool,
    pub overlay: Overlay,
    /// A message for the bottom line.
    pub message: Option<String>,
    /// The action whose preview was requested last.
    awaited_preview: Option<Action>,
}

impl Screen {
    /// Starts with the first package selected.
    pub fn new(overview: Overview) -> Self {
        let filter = String::new();
        let overlay = Overlay::None;
        let mut screen = Self {
            overview,
            lost: None,
            selected: None,
            filter,
            edits_filter: false,
            overlay,
            message: None,
            awaited_preview: None,
        };
        screen.step(0);
        screen
    }

    /// The packages that match the filter, unavailable ones first.
    pub fn listed(&self) -> Vec<&PackageSummary> {
        let words: Vec<String> = self.filter.split_whitespace().map(str::to_lowercase).collect();
        let fits = |package: &&PackageSummary| {
            let owner = package.owner.as_ref().map_or("nowhere", NodeName::as_str);
            let text = format!("{} {} {owner}", package.name, package.state.word()).to_lowercase();
            words.iter().all(|word| text.contains(word))
        };
        let mut listed: Vec<&PackageSummary> = self.overview.packages.iter().filter(fits).collect();
        listed.sort_by_key(|package| !package.missed);
        listed
    }

    /// The index of the selected package in the list.
    pub(crate) fn selected_index(&self) -> usize {
        self.listed().iter().position(|package| Some(&package.name) == self.selected.as_ref()).unwrap_or(0)
    }

    fn step(&mut self, by: isize) {
        let listed = self.listed();
        let at = self.selected_index().saturating_add_signed(by).min(listed.len().saturating_sub(1));
        self.selected = listed.get(at).map(|package| package.name.clone());
    }

    /// Applies a response from the agent.
    pub fn apply(&mut self, update: Update) -> Effect {
        match update {
            Update::Overview { overview, .. } => {
                (self.overview, self.lost) = (*overview, None);
                self.step(0);
                if let Overlay::Package(detail) = &self.overlay {
                    return Effect::FetchDetail(detail.view.name.clone());
                }
            }
            Update::Same { .. } => self.lost = None,
            Update::Lost(why) => self.lost = Some(why),
            Update::Package(detail) => {
                let is_asked = match &self.overlay {
                    Overlay::None => true,
                    Overlay::Package(shown) => shown.view.name == detail.view.name,
                    Overlay::Help | Overlay::Confirm(..) => false,
                };
                if is_asked {
                    self.overlay = Overlay::Package(Box::new(detail));
                }
            }
            // Only the preview of the latest action opens a prompt.
            Update::Previewed { action, forecast } if self.awaited_preview.as_ref() == Some(&action) => {
                self.overlay = Overlay::Confirm(action, forecast);
            }
            Update::Previewed { .. } => {}
            Update::Accepted { action, operation } => {
                self.message = Some(format!("{}: waiting", action.title()));
                return Effect::AwaitOutcome(action, operation);
            }
            Update::Message(text) => self.message = Some(text),
        }
        Effect::Nothing
    }

    /// Handles a key press.
    pub fn press(&mut self, key: KeyEvent) -> Effect {
        if key.modifiers.contains(KeyModifiers::CONTROL) && key.code == KeyCode::Char('c') {
            return Effect::Quit;
        }
        (self.message, self.awaited_preview) = (None, None);
        if self.edits_filter {
            self.write(key.code);
            return Effect::Nothing;
        }
        let effect = match std::mem::replace(&mut self.overlay, Overlay::None) {
            Overlay::Confirm(action, Ok(_)) if key.code == KeyCode::Char('y') => Effect::Perform(action),
            Overlay::Confirm(..) | Overlay::Help => Effect::Nothing,
            Overlay::Package(detail) => self.press_on_package(key.code, detail),
            Overlay::None => self.press_on_list(key.code),
        };
        if let Effect::Preview(action) = &effect {
            self.awaited_preview = Some(action.clone());
        }
        effect
    }

    fn write(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(letter) => self.filter.push(letter),
            KeyCode::Backspace => drop(self.filter.pop()),
            KeyCode::Esc => (self.filter, self.edits_filter) = (String::new(), false),
            _ => self.edits_filter = false,
        }
        self.step(0);
    }

    fn press_on_list(&mut self, key: KeyCode) -> Effect {
        match key {
            KeyCode::Esc if !self.filter.is_empty() => {
                self.filter.clear();
                self.step(0);
            }
            KeyCode::Char('q') | KeyCode::Esc => return Effect::Quit,
            KeyCode::Char('/') => self.edits_filter = true,
            KeyCode::Char('?') => self.overlay = Overlay::Help,
            KeyCode::Down | KeyCode::Char('j') => self.step(1),
            KeyCode::Up | KeyCode::Char('k') => self.step(-1),
            KeyCode::PageDown => self.step(PAGE.cast_signed()),
            KeyCode::PageUp => self.step(-PAGE.cast_signed()),
            KeyCode::Home => self.step(isize::MIN),
            KeyCode::End => self.step(isize::MAX),
            KeyCode::Enter => return self.selected.clone().map_or(Effect::Nothing, Effect::FetchDetail),
            key => return self.selected.clone().map_or(Effect::Nothing, |name| action(key, name)),
        }
        Effect::Nothing
    }

    fn press_on_package(&mut self, key: KeyCode, detail: Box<Detail>) -> Effect {
        let name = detail.view.name.clone();
        let numbered = match key {
            KeyCode::Char(digit @ '1'..='9') => detail.view.nodes.get(digit as usize - '1' as usize),
            _ => None,
        };
        if let Some(node) = numbered {
            return Effect::Preview(Action::Move(name, Some(node.name.clone())));
        }
        match (key, action(key, name)) {
            (KeyCode::Char('q') | KeyCode::Esc | KeyCode::Enter | KeyCode::Left | KeyCode::Backspace, _) => {
                Effect::Nothing
            }
            (_, Effect::Nothing) => {
                self.overlay = Overlay::Package(detail);
                Effect::Nothing
            }
            (_, effect) => effect,
        }
    }
}

fn action(key: KeyCode, name: PackageName) -> Effect {
    match key {
        KeyCode::Char('r') => Effect::Preview(Action::Run(name)),
        KeyCode::Char('s') => Effect::Preview(Action::Stop(name)),
        KeyCode::Char('h') => Effect::Preview(Action::Halt(name)),
        KeyCode::Char('m') => Effect::Preview(Action::Move(name, None)),
        _ => Effect::Nothing,
    }
}

#[cfg(test)]
pub mod tests {
    use std::assert_matches;

    use super::*;

    /// A cluster of three nodes with these packages. The prefix `!` marks a package as unavailable.
    pub fn overview(packages: &[&str]) -> Overview {
        let package = |text: &&str| {
            let name = text.trim_start_matches('!');
            let missed = text.starts_with('!');
            json!({
                "name": name, "state": if missed { "failing_over" } else { "running" }, "missed": missed,
                "owner": if missed { None } else { Some("n1") }, "token": 7, "since": 1000, "reason": "n1 is silent",
                "nodes": ["n1", "n2"], "out": if missed { json!({"n1": "is down"}) } else { json!({}) },
            })
        };
        let node = |name: &str, session: Option<u64>| {
            json!({"id": 1, "name": name, "address": "10.0.0.1:7420", "voter": true, "lease_voter": true, "session": session,
                   "owns": ["a"], "silent": false})
        };
        let cluster = json!({
            "id": "0000000000000001", "name": "test", "profile": "default", "leader": "n2", "term": 1, "survives": 1,
            "lease_sets_changing": false, "warnings": ["voters down: n3"],
            "nodes": [node("n1", Some(5)), node("n2", Some(6)), node("n3", None)],
        });
        serde_json::from_value(json!({
            "node": "n1", "stale": false, "findings": [], "headline": {"health": "down", "sentence": "Unavailable: b (failing over)"},
            "cluster": cluster, "packages": packages.iter().map(package).collect::<Vec<_>>(),
        }))
        .unwrap()
    }

    pub fn press(screen: &mut Screen, keys: &str) -> Effect {
        let code = |letter| match letter {
            '\n' => KeyCode::Enter,
            '<' => KeyCode::Esc,
            'v' => KeyCode::Down,
            letter => KeyCode::Char(letter),
        };
        keys.chars().map(|letter| screen.press(KeyEvent::new(code(letter), KeyModifiers::NONE))).last().unwrap()
    }

    #[test]
    fn unavailable_packages_come_first_and_the_selection_follows_its_package() {
        let mut screen = Screen::new(overview(&["a", "!b", "c"]));
        let names =
            |screen: &Screen| screen.listed().iter().map(|package| package.name.to_string()).collect::<Vec<_>>();
        assert_eq!((names(&screen), screen.selected_index()), (vec!["b".into(), "a".into(), "c".into()], 0));
        press(&mut screen, "vv");
        assert_eq!(screen.selected.as_ref().unwrap().as_str(), "c");
        screen.apply(Update::Overview { tag: String::new(), overview: Box::new(overview(&["a", "b", "!c"])) });
        assert_eq!((screen.selected_index(), screen.selected.as_ref().unwrap().as_str()), (0, "c"));
        press(&mut screen, "/RUN b\n");
        assert_eq!(names(&screen), ["b"], "letters are letters while a filter is typed");
    }

    #[test]
    fn an_action_runs_only_after_its_preview_is_confirmed() {
        let mut screen = Screen::new(overview(&["a"]));
        let Effect::Preview(action) = press(&mut screen, "m") else { panic!("it was not previewed") };
        let previewed = |forecast| Update::Previewed { action: action.clone(), forecast };
        for key in ["n", "\n"] {
            screen.apply(previewed(Ok(Forecast::default())));
            assert_eq!(press(&mut screen, key), Effect::Nothing);
            assert_matches!(press(&mut screen, "m"), Effect::Preview(_));
        }
        press(&mut screen, "h");
        screen.apply(previewed(Ok(Forecast::default())));
        assert_eq!(screen.overlay, Overlay::None, "what was asked before is no question any more");
        press(&mut screen, "m");
        screen.apply(previewed(Ok(Forecast::default())));
        assert_eq!(press(&mut screen, "y"), Effect::Perform(action.clone()));
        press(&mut screen, "m");
        screen.apply(previewed(Err("n2 is silent".to_owned())));
        assert_eq!(press(&mut screen, "y"), Effect::Nothing, "what is refused cannot be affirmed");
        assert_eq!(press(&mut screen, "q"), Effect::Quit);
    }
}
