//! Join tokens, users' keys and the rotation of the CA.

use std::assert_matches;

use super::*;
use crate::engine::access::credentials::{CredentialChange, Issuer, NewCa, Stage, USER_KEYS_MAX, UserCertificate};
use crate::engine::access::operator::{ClientName, Grant, Role};

fn alice() -> ClientName {
    ClientName::new("alice").unwrap()
}

fn token_digest(of: u8) -> String {
    format!("{of:02x}").repeat(32)
}

impl Log {
    fn with_admin() -> Self {
        let mut log = Self::three();
        log.say(Command::RaiseLevel { to: Level::FIFTH });
        assert_eq!(log.certify("first", false), Reply::Done);
        log
    }

    fn credential(&mut self, change: CredentialChange) -> Reply {
        self.say(Command::ChangeCredentials(change))
    }

    fn certify(&mut self, key: &str, replaces: bool) -> Reply {
        self.certify_until(key, replaces, None)
    }

    fn certify_until(&mut self, key: &str, replaces: bool, expires: Option<WallMillis>) -> Reply {
        let ca_since = self.state.credentials.ca_since;
        let certificate = UserCertificate { key: key.to_owned(), expires, ca_since, replaces };
        self.credential(CredentialChange::IssueCertificate { name: alice(), grant: None, certificate })
    }

    fn issue_token(&mut self, of: u8, at: usize, user: Option<ClientName>) -> Reply {
        let issuer = Issuer { node: self.nodes[at], user, by: String::new() };
        self.credential(CredentialChange::IssueToken {
            digest: token_digest(of),
            expires: WallMillis(u64::MAX),
            issuer,
        })
    }

    fn rotate_ca(&mut self, name: &str) -> Reply {
        let new = NewCa { certificate: name.to_owned(), key: name.to_owned() };
        self.credential(CredentialChange::RotateCa { new, passwords: BTreeMap::new() })
    }

    fn confirm_stage(&mut self, at: usize) {
        let since = self.state.credentials.rotation.as_ref().unwrap().since;
        let secret = Some("mark".to_owned());
        assert_eq!(
            self.credential(CredentialChange::ConfirmStage { node: self.nodes[at], since, secret }),
            Reply::Done
        );
    }

    /// Takes the third node through a removal.
    fn remove_third(&mut self) {
        assert_eq!(self.say(Command::RemoveNode { node: node_name(2) }), Reply::Node(self.nodes[2]));
        let members: BTreeSet<NodeId> = self.nodes[..2].iter().copied().collect();
        let index = self.next();
        apply_membership(&mut self.state, index, members.clone());
        self.say(Command::AddLeaseSet { members, after: Some(self.set) });
        self.say(Command::RetireLeaseSet { set: self.set });
        assert_eq!(self.say(Command::ForgetNode { node: self.nodes[2] }), Reply::Done);
    }
}

#[test]
fn a_join_token_ends_with_its_issuer() {
    let demote = Some(Grant { role: Role::Viewer, ..Grant::default() });
    let ends: [&dyn Fn(&mut Log); 5] = [
        &|log| drop(log.say(Command::RevokeOperator { name: alice() })),
        &|log| drop(log.say(Command::AdmitOperator { name: alice(), grant: demote.clone() })),
        &|log| drop(log.certify("second", true)),
        &|log| drop(log.credential(CredentialChange::CancelToken { id: token_digest(1)[..12].to_owned() })),
        &Log::remove_third,
    ];
    for (case, end) in ends.iter().enumerate() {
        let mut log = Log::with_admin();
        log.issue_token(1, 2, Some(alice()));
        log.issue_token(2, 0, None);
        end(&mut log);
        assert_eq!(log.state.join_tokens.keys().collect::<Vec<_>>(), [&token_digest(2)], "case {case}");
        assert_eq!(log.state.credentials.token_issuers.len(), 1);
    }
}

#[test]
fn a_token_request_that_races_with_a_revocation_is_refused_and_a_short_id_matches_nothing() {
    let mut log = Log::with_admin();
    log.issue_token(2, 0, None);
    log.say(Command::RevokeOperator { name: alice() });
    assert_matches!(log.issue_token(1, 0, Some(alice())), Reply::Rejected(_));
    assert_matches!(log.credential(CredentialChange::CancelToken { id: String::new() }), Reply::Rejected(_));
}

#[test]
fn a_replacement_invalidates_only_the_earlier_keys() {
    let mut log = Log::with_admin();
    let accepted =
        |log: &Log| ["unrecorded", "first", "second", "third"].map(|key| log.state.accepts_user_key(&alice(), key));
    assert_eq!(accepted(&log), [true; 4]);
    log.certify("second", true);
    log.certify("third", false);
    assert_eq!(accepted(&log), [false, false, true, true]);
}

#[test]
fn expired_keys_count_towards_no_limit_from_level_6() {
    let renewals = |log: &mut Log, expires| {
        let done = |number: &usize| {
            log.certify_until(&format!("{expires} {number}"), false, Some(WallMillis(expires))) == Reply::Done
        };
        (0..2 * USER_KEYS_MAX).take_while(done).count()
    };
    let mut log = Log::with_admin();
    log.certify("second", true);
    assert_eq!(renewals(&mut log, 0), USER_KEYS_MAX - 1);
    assert!(log.state.credentials.users[&alice()].key_expiries.is_empty());

    log.say(Command::RaiseLevel { to: Level::SIXTH });
    log.certify("permanent", true);
    log.certify_until("permanent", false, Some(WallMillis(0)));
    assert_eq!(renewals(&mut log, 0), 2 * USER_KEYS_MAX);
    assert_eq!(renewals(&mut log, u64::MAX), USER_KEYS_MAX - 1);
    let accepted = ["first", "second", "0 0", "permanent"].map(|key| log.state.accepts_user_key(&alice(), key));
    assert_eq!(accepted, [false, false, false, true]);
    assert_eq!(log.state.credentials.users[&alice()].key_expiries.len(), USER_KEYS_MAX - 1);

    log.rotate_ca("new");
    (0..3).for_each(|at| log.confirm_stage(at));
    assert_eq!(log.certify("of the new CA", false), Reply::Done);
    assert!(!log.state.accepts_user_key(&alice(), "permanent"));
}

#[test]
fn a_renewal_command_keeps_the_validity() {
    let mut log = Log::with_admin();
    assert_eq!(log.state.renewal_command(&alice()), "pkgctl cluster client alice");
    for (seconds, text) in [(1, "1s"), (9000, "150m"), (60 * 3600, "60h"), (86_400, "1d"), (90 * 86_400, "90d")] {
        let keys = log.state.credentials.users.get_mut(&alice()).unwrap();
        // A certificate's expiry is rounded down to a second.
        (keys.issued, keys.expires) = (Some(WallMillis(5700)), Some(WallMillis(5000 + seconds * 1000)));
        assert_eq!(log.state.renewal_command(&alice()), format!("pkgctl cluster client alice --valid-for {text}"));
    }
}

#[test]
fn each_stage_of_a_ca_rotation_waits_for_every_member() {
    let mut log = Log::with_admin();
    log.issue_token(1, 0, None);
    assert_eq!((log.rotate_ca("new"), log.rotate_ca("newer")), (Reply::Done, Reply::Already));
    assert!(log.state.join_tokens.is_empty());
    let first = log.state.credentials.rotation.as_ref().unwrap().since;
    for (signer, other) in [("", Some("new")), ("new", Some("")), ("new", None)] {
        for at in 0..3 {
            let stage = &log.state.credentials.rotation.as_ref().unwrap().stage;
            assert_eq!((log.state.cluster.as_ref().unwrap().ca_key.as_str(), stage.other_ca()), (signer, other));
            assert!(log.state.is_ca_ending(None));
            assert_eq!(log.state.is_ca_ending(log.state.credentials.ca_since), signer.is_empty());
            assert_eq!((log.state.ca_rotation_turn(), log.state.key_step()), (Some(log.nodes[at]), None));
            assert_matches!(log.issue_token(1, 0, None), Reply::Rejected(Rejected::CaRotation { .. }));
            log.confirm_stage(at);
        }
        let late = CredentialChange::ConfirmStage { node: log.nodes[0], since: first, secret: None };
        assert_eq!(log.credential(late), Reply::Already);
    }
    assert!(log.state.key_step().is_some() && log.state.ca_rotation_progress().unwrap().starts_with("step 4"));
    assert_eq!(log.rotate_ca("newer"), Reply::Already);
    assert!(log.state.credentials.retired_secrets.contains("mark") && log.state.has_outdated_certificate(&alice()));
    log.certify("second", false);
    assert!(!log.state.has_outdated_certificate(&alice()));
    // An old store contains the join request, which must not yield a certificate of the new CA.
    let repeated = Command::AddNode { node: new_node(1), token: digest(1), request: Nonce(101) };
    assert_eq!(log.refused(repeated), Rejected::TokenUnknown);
}

#[test]
fn removing_the_absent_member_ends_the_stage() {
    let mut log = Log::with_admin();
    log.rotate_ca("new");
    log.confirm_stage(0);
    log.confirm_stage(1);
    log.remove_third();
    assert_matches!(log.state.credentials.rotation.unwrap().stage, Stage::Reissue { .. });
}
