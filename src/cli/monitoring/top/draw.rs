//! Renders `pkgctl top`. States are always shown as text; colour is added unless NO_COLOR is set.

use std::sync::LazyLock;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Cell, Clear, Paragraph, Row, Table, TableState, Wrap};

use super::screen::{Action, Detail, Overlay, Screen};
use super::since;
use crate::api::types::NodeStatus;
use crate::api::types::overview::{Health, PackageSummary};
use crate::engine::WallMillis;
use crate::engine::reporting::view::StateWord;
use crate::engine::scheduling::forecast::Forecast;
use crate::package::NodeName;

const KEYS: &str = "Enter details  m move  r run  s stop  h halt  / filter  ? help  q quit";
const HELP: &str = "Up Down PgUp PgDn   select a package (also Home, End)
Enter               show details; then 1 to 9 move it to that node
m                   move the package to the preferred standby
r                   run the package, retrying nodes where it failed
s                   stop the package on its owner; a standby takes over
h                   halt the package on all nodes
/                   filter by name, state or node
Esc q               go back or quit

Every action shows a preview first; press y to confirm.";
/// The maximum numbers of warnings and past incidents to show.
const WARNINGS_MAX: usize = 3;
const PAST_MAX: usize = 5;
const MESSAGE_LINES_MAX: u16 = 8;

static COLOURED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()));

fn coloured(colour: Color) -> Style {
    if *COLOURED { Style::new().fg(colour) } else { Style::new() }
}

fn bold() -> Style {
    Style::new().add_modifier(Modifier::BOLD)
}

fn dim() -> Style {
    Style::new().add_modifier(Modifier::DIM)
}

pub fn draw(frame: &mut Frame, screen: &Screen, now: WallMillis) {
    let warnings = warnings(screen);
    let [one, two, some] = [1, 2, lines(&warnings)].map(Constraint::Length);
    let footer = footer(screen);
    // The reason of an outcome rarely fits into one line. Wrapping at words can take one more.
    let full_lines = footer.width() / (usize::from(frame.area().width) + 1);
    let footer_lines = if full_lines == 0 { 1 } else { u16::try_from(full_lines + 2).unwrap_or(u16::MAX) };
    let heights = [one, some, one, Constraint::Min(3), two, Constraint::Length(footer_lines.min(MESSAGE_LINES_MAX))];
    let [top, warned, nodes, list, why, bottom] = Layout::vertical(heights).areas(frame.area());
    frame.render_widget(headline(screen), top);
    frame.render_widget(Paragraph::new(warnings), warned);
    frame.render_widget(Paragraph::new(nodes_line(screen)), nodes);
    packages(frame, screen, list, now);
    frame.render_widget(Paragraph::new(reason(screen)).wrap(Wrap { trim: true }), why);
    frame.render_widget(Paragraph::new(footer).wrap(Wrap { trim: true }), bottom);
    let under = list.union(nodes).union(why);
    match &screen.overlay {
        Overlay::None => {}
        Overlay::Help => overlay(frame, under, " Keys ", HELP.lines().map(Line::from).collect()),
        Overlay::Package(detail) => overlay(frame, under, &format!(" {} ", detail.view.name), package(detail, now)),
        Overlay::Confirm(action, forecast) => overlay(frame, under, &title(action), question(forecast)),
    }
}

fn lines(all: &[Line]) -> u16 {
    u16::try_from(all.len()).unwrap_or(u16::MAX)
}

fn headline(screen: &Screen) -> Paragraph<'_> {
    let name = screen.overview.cluster.as_ref().map_or("pkgctl", |cluster| &cluster.name);
    let (colour, sentence) = match (&screen.lost, screen.overview.headline.health) {
        (Some(why), _) => (Color::Red, format!("no response from {}: {why}", screen.overview.node)),
        (None, Health::Healthy) => (Color::Green, screen.overview.headline.sentence.clone()),
        (None, Health::Weakened) => (Color::Yellow, screen.overview.headline.sentence.clone()),
        (None, Health::Down) => (Color::Red, screen.overview.headline.sentence.clone()),
    };
    let message = Span::styled(sentence, coloured(colour).patch(bold()));
    Paragraph::new(Line::from(vec![Span::styled(format!("{name}  "), bold()), message]))
}

fn warnings(screen: &Screen) -> Vec<Line<'_>> {
    let all = screen.overview.cluster.as_ref().map_or(&[][..], |cluster| &cluster.warnings);
    all.iter().take(WARNINGS_MAX).map(|text| Line::styled(format!("! {text}"), coloured(Color::Yellow))).collect()
}

fn nodes_line(screen: &Screen) -> Line<'_> {
    let Some(cluster) = &screen.overview.cluster else { return Line::default() };
    let one = |node: &NodeStatus| {
        let (state, colour) = if node.session.is_none() {
            ("down", Color::Red)
        } else if node.silent {
            ("unresponsive", Color::Red)
        } else if node.leaving || node.ending {
            ("leaving", Color::Red)
        } else {
            ("up", Color::Green)
        };
        let leads = if cluster.leader.as_ref() == Some(&node.name) { "*" } else { "" };
        let has = if node.witness { "witness".to_owned() } else { node.owns.len().to_string() };
        let text = format!("{}{leads} {state}, {has}  ", node.name);
        Span::styled(text, coloured(colour))
    };
    Line::from(cluster.nodes.iter().map(one).collect::<Vec<_>>())
}

fn colour(package: &PackageSummary) -> Style {
    match package.state {
        _ if package.missed => coloured(Color::Red),
        StateWord::Running => coloured(Color::Green),
        StateWord::Halted => dim(),
        StateWord::Starting
        | StateWord::Stopping
        | StateWord::Moving
        | StateWord::FailingOver
        | StateWord::Held
        | StateWord::Awaiting => coloured(Color::Cyan),
    }
}

fn packages(frame: &mut Frame, screen: &Screen, area: Rect, now: WallMillis) {
    let listed = screen.listed();
    let row = |package: &&PackageSummary| {
        let owner = package.owner.as_ref().map_or("-", NodeName::as_str).to_owned();
        let at = package.since.map_or_default(|at| since(now, at));
        let state = if screen.overview.stale {
            Cell::from(format!("was {}", package.state.word())).style(dim())
        } else {
            Cell::from(package.state.word()).style(colour(package))
        };
        Row::new([Cell::from(package.name.to_string()), state, owner.into(), at.into(), package.reason.clone().into()])
    };
    let longest = |least: usize, of: &dyn Fn(&PackageSummary) -> usize| {
        let widest = listed.iter().map(|package| of(package)).max().unwrap_or_default();
        Constraint::Length(u16::try_from(widest.clamp(least, 28)).unwrap_or(28))
    };
    let widths = [
        longest(7, &|package| package.name.as_str().len()),
        Constraint::Length(12),
        longest(4, &|package| package.owner.as_ref().map_or(1, |owner| owner.as_str().len())),
        Constraint::Length(7),
        Constraint::Fill(1),
    ];
    let table = Table::new(listed.iter().map(row), widths)
        .header(Row::new(["PACKAGE", "STATE", "NODE", "SINCE", "REASON"]).style(bold()))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let mut state = TableState::default().with_selected(screen.selected.as_ref().map(|_| screen.selected_index()));
    frame.render_stateful_widget(table, area, &mut state);
}

/// The selected package's reason, which may be truncated in the list.
fn reason(screen: &Screen) -> Line<'_> {
    let selected = screen.listed().into_iter().find(|package| Some(&package.name) == screen.selected.as_ref());
    selected.map_or_else(Line::default, |package| Line::styled(format!("{}: {}", package.name, package.reason), dim()))
}

fn footer(screen: &Screen) -> Line<'_> {
    match &screen.message {
        _ if screen.edits_filter => Line::from(format!("filter: {}_", screen.filter)),
        Some(message) => Line::styled(message.replace('\n', " "), bold()),
        None if !screen.filter.is_empty() => Line::from(format!("filter: {}   (Esc to clear)", screen.filter)),
        None => Line::styled(KEYS, dim()),
    }
}

fn overlay(frame: &mut Frame, area: Rect, title: &str, text: Vec<Line>) {
    let block = Block::bordered().title(title.to_owned());
    frame.render_widget(Clear, area);
    frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }).block(block), area);
}

fn title(action: &Action) -> String {
    format!(" {}? ", action.title())
}

fn question(forecast: &Result<Forecast, String>) -> Vec<Line<'static>> {
    let forecast = match forecast {
        Ok(forecast) => forecast,
        Err(why) => {
            let why = Line::styled(format!("Not possible now: {why}"), coloured(Color::Red));
            return vec![why, Line::default(), Line::from("any key  back")];
        }
    };
    let mut text = Vec::new();
    if !forecast.majority {
        text.push(Line::styled("The cluster would lose quorum and all packages would stop.", coloured(Color::Red)));
    }
    if forecast.packages.is_empty() {
        text.push(Line::from("No packages are affected."));
    }
    for one in &forecast.packages {
        let way = one.effect();
        text.push(Line::from(vec![Span::styled(one.package.to_string(), bold()), Span::from(format!(" {way}"))]));
        text.push(Line::styled(format!("  {}", one.why), dim()));
    }
    text.extend([Line::default(), Line::styled("y  confirm        any other key  cancel", bold())]);
    text
}

fn package(Detail { view, past }: &Detail, now: WallMillis) -> Vec<Line<'static>> {
    let owner = view.owner.as_ref().map_or_default(|owner| format!(" on {owner}"));
    let at = view.since.map_or_default(|at| format!(", {}", since(now, at)));
    let mut text =
        vec![Line::styled(format!("{}{owner}{at}: {}", view.state.word(), view.reason), bold()), Line::default()];
    for one in &view.resources {
        let state = one.state.word();
        let detail = one.resource.described(&one.detail);
        text.push(Line::from(format!("  {:<16} {state:<9} {detail}", one.resource.name.as_str())));
    }
    text.push(Line::default());
    for (at, node) in view.nodes.iter().enumerate() {
        let is_owner = view.owner.as_ref() == Some(&node.name);
        let why = if is_owner { "current owner" } else { &node.why };
        text.push(Line::from(format!("{} {:<16} {why}", at + 1, node.name.as_str())));
    }
    text.push(Line::default());
    for one in past.iter().rev().take(PAST_MAX) {
        let downtime = one.away.map(|away| format!("downtime {}{} ms", one.qualifier(), away.0));
        let away = downtime.unwrap_or_else(|| one.outcome.word().to_owned());
        text.push(Line::from(format!(
            "  {:<9} {:>7} ago  {away}: {}",
            one.kind.word(),
            since(now, one.since),
            one.why
        )));
    }
    text.extend([Line::default(), Line::styled("1-9 move to node  m move  r run  s stop  h halt  Esc back", dim())]);
    text
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::screen::Update;
    use super::super::screen::tests::{overview, press};
    use super::*;

    fn shown(screen: &Screen) -> String {
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        terminal.draw(|frame| draw(frame, screen, WallMillis(61_000))).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn everything_that_matters_fits_into_eighty_columns_and_twenty_four_lines() {
        let names: Vec<String> = (0..30).map(|at| format!("p{at:02}")).collect();
        let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
        names.push("!broken");
        let mut screen = Screen::new(overview(&names));
        let board = shown(&screen);
        for words in [
            "test  Unavailable: b (failing over)",
            "! voters down: n3",
            "n1 up, 1  n2* up, 1  n3 down, 1",
            "broken  failing over -",
            "Enter details  m move",
        ] {
            assert!(board.contains(words), "'{words}' is not in\n{board}");
        }
        press(&mut screen, "?");
        assert!(shown(&screen).contains("press y to confirm"), "{}", shown(&screen));
        // The list scrolls to keep the selected package visible.
        press(&mut screen, "q");
        for _ in 0..30 {
            press(&mut screen, "v");
        }
        assert!(shown(&screen).contains("p29"), "{}", shown(&screen));
    }

    #[test]
    fn the_whole_reason_of_an_outcome_is_shown() {
        let mut screen = Screen::new(overview(&["a"]));
        let reason = format!("{}the-end", "word ".repeat(50));
        screen.apply(Update::ended(&Action::Move("a".parse().unwrap(), None), "rolled_back", &reason));
        let board = shown(&screen);
        assert!(board.contains("move a: rolled back: word") && board.contains("the-end"), "{board}");
    }

    #[test]
    fn control_characters_are_not_rendered() {
        let mut all = overview(&["a"]);
        all.packages[0].reason = "\u{1b}[2J\u{7}bad".to_owned();
        let board = shown(&Screen::new(all));
        assert!(board.contains("bad") && !board.contains('\u{1b}') && !board.contains('\u{7}'), "{board}");
    }
}
