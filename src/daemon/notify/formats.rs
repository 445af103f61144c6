//! The request that each webhook service expects. Text from users and programs is never interpreted as markup.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::config::notify::Format;
use crate::engine::reporting::notice::{Alert, Notice, Severity};
use crate::net::http::webhook::Payload;

// The services' limits, applied to bytes, which is never more lenient than characters.
const SLACK_TEXT_MAX: usize = 4000;
const DISCORD_CONTENT_MAX: usize = 2000;
/// A whole message may have 28 KB, and JSON can expand a byte to six.
const TEAMS_TEXT_MAX: usize = 4000;
const PAGERDUTY_SUMMARY_MAX: usize = 1024;
/// ntfy turns a message of 4096 bytes into an attachment.
const NTFY_MESSAGE_MAX: usize = 4000;

/// `token` is PagerDuty's routing key, or a bearer token for the others.
pub(super) fn payload(format: Format, token: Option<&str>, cluster: &str, alert: &Alert) -> Payload {
    let notice = &alert.notice;
    let title = format!("{} {cluster}", notice.severity.word());
    let line = format!("{title}: {}", notice.sentence);
    let json = |body: Value| Payload::json(body.to_string());
    let mut payload = match format {
        Format::Json => json(native_json(cluster, notice)),
        Format::Slack => json(json!({ "text": fit(&line, SLACK_TEXT_MAX, slack_escape), "mrkdwn": false })),
        Format::Discord => {
            let content = fit(&line, DISCORD_CONTENT_MAX, discord_escape);
            json(json!({ "content": content, "allowed_mentions": { "parse": [] } }))
        }
        Format::Teams => json(teams(&title, notice)),
        Format::PagerDuty => return json(pagerduty(token.unwrap_or_default(), cluster, alert)),
        Format::Ntfy => ntfy(&title, notice),
    };
    payload.headers.extend(token.map(|token| ("authorization", format!("Bearer {token}"))));
    payload
}

/// pkgctl's own format, which commands receive too.
pub(super) fn native_json(cluster: &str, notice: &Notice) -> Value {
    let mut value = serde_json::to_value(notice).unwrap_or_default();
    value["cluster"] = cluster.into();
    value
}

/// An Adaptive Card. Unlike a `TextBlock`, a `TextRun` does not render Markdown.
fn teams(title: &str, notice: &Notice) -> Value {
    let color = match notice.severity {
        Severity::Info => "good",
        Severity::Warning => "warning",
        Severity::Critical => "attention",
    };
    let runs = [
        json!({ "type": "TextRun", "text": title, "weight": "bolder", "color": color }),
        json!({ "type": "TextRun", "text": fit(&notice.sentence, TEAMS_TEXT_MAX, String::from) }),
    ];
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": runs.map(|run| json!({ "type": "RichTextBlock", "inlines": [run] })),
    });
    let attachment =
        json!({ "contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card });
    json!({ "type": "message", "attachments": [attachment] })
}

/// An event of the Events API v2.
fn pagerduty(routing_key: &str, cluster: &str, Alert { notice, key, resolves }: &Alert) -> Value {
    let action = if *resolves { "resolve" } else { "trigger" };
    let mut event =
        json!({ "routing_key": routing_key, "event_action": action, "dedup_key": format!("pkgctl/{cluster}/{key}") });
    if !resolves {
        event["client"] = "pkgctl".into();
        event["payload"] = json!({
            "summary": fit(&format!("{cluster}: {}", notice.sentence), PAGERDUTY_SUMMARY_MAX, String::from),
            "source": notice.nodes.first().map_or(cluster, |node| node.as_str()),
            "severity": notice.severity.word(),
            "timestamp": humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(notice.at.0)).to_string(),
            "group": cluster,
            "custom_details": native_json(cluster, notice),
        });
    }
    event
}

fn ntfy(title: &str, notice: &Notice) -> Payload {
    let (priority, tag) = match notice.severity {
        Severity::Info => ("3", "information_source"),
        Severity::Warning => ("4", "warning"),
        Severity::Critical => ("5", "rotating_light"),
    };
    let title = title.replace(|c: char| !c.is_ascii_graphic(), " ");
    let headers =
        [("content-type", "text/plain; charset=utf-8"), ("title", &title), ("priority", priority), ("tags", tag)];
    Payload {
        headers: headers.map(|(name, value)| (name, value.to_owned())).into(),
        body: fit(&notice.sentence, NTFY_MESSAGE_MAX, String::from).into_bytes(),
    }
}

fn slack_escape(c: char) -> String {
    match c {
        '&' => "&amp;".to_owned(),
        '<' => "&lt;".to_owned(),
        '>' => "&gt;".to_owned(),
        c => c.into(),
    }
}

fn discord_escape(c: char) -> String {
    if "\\*_~`|<>[]#".contains(c) { format!("\\{c}") } else { c.into() }
}

/// Escapes the text and truncates it to `max_bytes`, without splitting a character or an escape sequence.
fn fit(text: &str, max_bytes: usize, escape: fn(char) -> String) -> String {
    let mut fitted = String::new();
    for piece in text.chars().map(escape) {
        if fitted.len() + piece.len() > max_bytes - '…'.len_utf8() {
            return fitted + "…";
        }
        fitted += &piece;
    }
    fitted
}

#[cfg(test)]
mod tests {
    use super::super::tests::notice;
    use super::*;

    fn body(format: Format, sentence: &str) -> Value {
        let alert = Alert { notice: notice(sentence), key: "k".to_owned(), resolves: false };
        serde_json::from_slice(&payload(format, Some("R"), "c", &alert).body).unwrap()
    }

    #[test]
    fn text_is_not_interpreted_as_markup_or_mentions() {
        let text = "<!channel> & @everyone [a](b) *c*";
        let slack = json!({"text": "critical c: &lt;!channel&gt; &amp; @everyone [a](b) *c*", "mrkdwn": false});
        assert_eq!(body(Format::Slack, text), slack);
        let content = r"critical c: \<!channel\> & @everyone \[a\](b) \*c\*";
        assert_eq!(body(Format::Discord, text), json!({"content": content, "allowed_mentions": {"parse": []}}));
        let attachment = &body(Format::Teams, text)["attachments"][0];
        assert_eq!(attachment["contentType"], "application/vnd.microsoft.card.adaptive");
        assert_eq!(attachment["content"]["body"][1]["inlines"], json!([{"type": "TextRun", "text": text}]));
    }

    #[test]
    fn long_messages_stay_within_the_limits() {
        let text = "é*<\u{1}".repeat(20_000);
        for (format, pointer, limit) in [
            (Format::Slack, "/text", 4000),
            (Format::Discord, "/content", 2000),
            (Format::PagerDuty, "/payload/summary", 1024),
        ] {
            let body = body(format, &text);
            let sent = body.pointer(pointer).and_then(Value::as_str).unwrap();
            assert!(sent.len() <= limit && sent.ends_with('…') && !sent.ends_with("\\…"), "{format:?}");
        }
        assert!(body(Format::Teams, &"\u{1}".repeat(20_000)).to_string().len() < 28_000);
        assert!(payload(Format::Ntfy, None, "c", &notice(&text).into()).body.len() < 4096);
    }
}
