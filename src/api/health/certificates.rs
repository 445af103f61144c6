//! Findings about the certificates of remote users that are about to expire.

use crate::api::types::health::{Finding, FindingKind};
use crate::engine::access::operator::{ClientName, Operator};
use crate::engine::reporting::notice::Severity;
use crate::engine::{State, WallMillis};

const DAY_MS: u64 = 86_400_000;
/// How long before its expiry a certificate is reported.
const NOTICE_MS: u64 = 14 * DAY_MS;

pub(super) fn findings(state: &State, now: WallMillis) -> impl Iterator<Item = Finding> {
    state.operators.iter().filter_map(move |(name, user)| expiring(state, name, user, now))
}

/// Concerns a user's newest certificate. Once it has expired, the user's commands name the cause.
fn expiring(state: &State, name: &ClientName, user: &Operator, now: WallMillis) -> Option<Finding> {
    if user.revoked.is_some() {
        return None;
    }
    let keys = state.credentials.users.get(name)?;
    let expires = keys.expires?;
    let left = expires.0.checked_sub(now.0).filter(|left| *left <= NOTICE_MS)?;
    let validity = state.certificate_validity(name)?;
    let finding = Finding::new(
        FindingKind::Certificate,
        format!("the certificate of remote user {name} expires at {}", expires.utc()),
    );
    let finding = finding.remedy(format!(
        "renew it with `{}`, or revoke the user if it is no longer needed",
        state.renewal_command(name)
    ));
    // A certificate that is meant to last a day must not be a warning all day.
    Some(if left <= validity / 3 { finding } else { Finding { severity: Severity::Info, ..finding.without_warning() } })
}

/// Concerns a caller whose certificate is about to expire, and who has been issued a newer one.
pub(in crate::api) fn outdated_certificate(
    state: &State,
    name: &ClientName,
    expires: WallMillis,
    now: WallMillis,
) -> Option<Finding> {
    let is_newest = state.credentials.users.get(name)?.expires.is_some_and(|newest| newest <= expires);
    (!is_newest && expires.0 <= now.0 + NOTICE_MS).then(|| {
        let cause = format!("the certificate that this client uses expires at {}", expires.utc());
        Finding::new(FindingKind::Certificate, cause).remedy(format!("install the newer one that was issued to {name}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::access::credentials::UserKeys;
    use crate::engine::access::operator::Grant;

    fn day(number: u64) -> WallMillis {
        WallMillis(number * DAY_MS)
    }

    fn with_user(issued: u64, expires: u64) -> (State, ClientName) {
        let mut state = State::default();
        let name = ClientName::new("nagios").unwrap();
        state.operators.insert(name.clone(), Operator { since: day(0), revoked: None, grant: Grant::default() });
        let keys = UserKeys { issued: Some(day(issued)), expires: Some(day(expires)), ..UserKeys::default() };
        state.credentials.users.insert(name.clone(), keys);
        (state, name)
    }

    #[test]
    fn a_certificate_is_a_warning_in_its_last_two_weeks_or_its_last_third() {
        let severity = |state: &State, now| findings(state, day(now)).next().map(|finding| finding.severity);
        let (mut long, name) = with_user(100, 190);
        assert_eq!([175, 176, 191].map(|now| severity(&long, now)), [None, Some(Severity::Warning), None]);
        assert!(
            findings(&long, day(180)).any(|finding| finding.remedy.unwrap().contains("client nagios --valid-for 90d"))
        );
        long.operators.get_mut(&name).unwrap().revoked = Some(day(179));
        assert_eq!(severity(&long, 180), None);
        let (short, _) = with_user(100, 103);
        assert_eq!([101, 102].map(|now| severity(&short, now)), [Some(Severity::Info), Some(Severity::Warning)]);
    }

    #[test]
    fn a_caller_who_has_not_installed_the_renewed_certificate_is_warned() {
        let (state, name) = with_user(180, 270);
        let is_warned = |expires, now| outdated_certificate(&state, &name, day(expires), day(now)).is_some();
        assert!(is_warned(190, 181) && !is_warned(200, 181) && !is_warned(270, 269));
    }
}
