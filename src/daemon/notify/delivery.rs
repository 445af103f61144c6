//! Delivers a notification to a command or webhook, with retries.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use super::formats::{native_json, payload};
use crate::config::notify::{Channel, Format, Webhook};
use crate::engine::base::backoff::Backoff;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::reporting::notice::{Alert, Notice};
use crate::engine::reporting::output::{plain_text, quoted};
use crate::host::clock::wall_now;
use crate::host::command::{self, Keep};
use crate::host::secrets;
use crate::net::http::webhook::{self, Undelivered};
use crate::package::secret::Secret;

/// How long one attempt may take.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(30);
/// Pause after the first failed attempt; it doubles.
const PAUSE_MIN: Duration = Duration::from_secs(1);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff { first: PAUSE_MIN, max: PAUSE_MAX };
/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// How long a notification is retried.
pub(super) const RETRY_FOR: Duration = Duration::from_secs(600);

/// The pauses between the attempts for one notification.
pub(super) struct RetryDelay(Duration);

impl RetryDelay {
    pub(super) fn new() -> Self {
        Self(PAUSE_MIN)
    }

    /// The pause before the next attempt; none after a permanent failure.
    pub(super) fn pause(&mut self, target: &str, failure: &Undelivered) -> Option<Duration> {
        let Some(requested) = failure.retry_after else {
            tracing::warn!(%target, "cannot deliver a notification, will not retry: {}", failure.why);
            return None;
        };
        if self.0 == PAUSE_MIN {
            tracing::warn!(%target, "cannot deliver a notification, will retry: {}", failure.why);
        }
        let pause = self.0.max(requested.min(RETRY_AFTER_MAX));
        self.0 = BACKOFF.after(self.0);
        Some(pause)
    }
}

/// Makes one attempt.
pub(super) async fn deliver(way: &Channel, cluster: &str, alert: &Alert) -> Result<(), Undelivered> {
    match way {
        Channel::Command(words) => Ok(run(words, cluster, &alert.notice).await?),
        Channel::Webhook { url, slack } => {
            let format = if *slack { Format::Slack } else { Format::Json };
            post(&Webhook { url: Secret::Text(url.clone()), format, token: None }, cluster, alert).await
        }
        Channel::Service(webhook) => post(webhook, cluster, alert).await,
    }
}

async fn post(webhook: &Webhook, cluster: &str, alert: &Alert) -> Result<(), Undelivered> {
    let mut files = BTreeMap::new();
    for path in webhook.token.iter().chain([&webhook.url]).filter_map(Secret::file) {
        files.insert(path.to_owned(), secrets::read(path).await?);
    }
    let token = webhook.token.as_ref().map(|token| token.resolve(&files).trim());
    // Text from operators and from older agents can contain escape sequences.
    let mut alert = alert.clone();
    alert.notice.sentence = plain_text(&alert.notice.sentence);
    let payload = payload(webhook.format, token, cluster, &alert);
    let now = UNIX_EPOCH + Duration::from_millis(wall_now().0);
    webhook::send(webhook.url.resolve(&files), payload, ATTEMPT_WITHIN, Some(now)).await
}

async fn run(words: &[String], cluster: &str, notice: &Notice) -> Result<(), String> {
    let Some((program, arguments)) = words.split_first() else {
        return Err("the notification target's `command` is empty".to_owned());
    };
    let list = |all: Vec<String>| all.join(" ");
    // A NUL in an environment variable would prevent the program from starting.
    let plain = |text: &str| plain_text(text).replace(char::is_control, " ");
    let environment = BTreeMap::from([
        ("PKGCTL_SENTENCE".to_owned(), plain(&notice.sentence)),
        ("PKGCTL_SEVERITY".to_owned(), notice.severity.word().to_owned()),
        ("PKGCTL_EVENTS".to_owned(), list(notice.events.iter().cloned().collect())),
        ("PKGCTL_PACKAGES".to_owned(), list(notice.packages.iter().map(ToString::to_string).collect())),
        ("PKGCTL_NODES".to_owned(), list(notice.nodes.iter().map(ToString::to_string).collect())),
        ("PKGCTL_CLUSTER".to_owned(), plain(cluster)),
    ]);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let input = format!("{}\n", native_json(cluster, notice));
    match command::run_fed(program, &arguments, &environment, &input, ATTEMPT_WITHIN, Keep::End).await {
        CommandOutcome::Ran { code: 0, .. } => Ok(()),
        CommandOutcome::Ran { code, output } => {
            Err(format!("{program} failed with exit code {code}: {}", quoted(&output)))
        }
        CommandOutcome::Absent => Err(format!("program {program} not found")),
        CommandOutcome::Failed { why } => Err(format!("{program}: {why}")),
    }
}
