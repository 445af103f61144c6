//! The owner's promotion waits for a planned stop of its copy.

use super::*;

fn part(on: On) -> Arc<Package> {
    let text = "name = 'p'\nnodes = ['n1', 'n2']\n[[resource]]\nkind = 'redis'\nconfig = '/etc/redis/redis.conf'";
    Arc::new(crate::package::parse("p", text).unwrap().part(on))
}

fn run_copy() -> Duty {
    let definition = part(On::EveryNode);
    Duty::Own { token: Token::NONE, session: SessionId::NONE, definition, is_in_maintenance: false }
}

fn owner_action(owner: &mut Bench, copy: &Bench) -> String {
    owner.supervisor.set_local_copy_stopping(copy.supervisor.is_stopping_healthy_copy());
    owner.due()
}

#[test]
fn a_promotion_waits_until_a_cancelled_stop_has_ended() {
    let mut copy = Bench::new(run_copy());
    assert_eq!(copy.due(), "start redis");
    copy.done();
    let definition = part(On::EveryNode);
    copy.give(Input::Duty(Duty::Yield {
        token: Token::NONE,
        session: SessionId::NONE,
        definition,
        why: "stop".into(),
    }));
    assert_eq!(copy.due(), "stop redis");
    copy.give(Input::Duty(run_copy()));

    let mut owner = Bench::new(own(&part(On::Owner)));
    assert_eq!(owner_action(&mut owner, &copy), "nothing");
    copy.done();
    assert_eq!(owner_action(&mut owner, &copy), "start redis");
}

#[test]
fn a_promotion_does_not_wait_for_a_copy_that_has_failed() {
    let mut copy = Bench::new(run_copy());
    assert_eq!(copy.due(), "start redis");
    copy.give(Input::Settled(Settled::Failed { why: "no data directory".into() }));
    assert_eq!(copy.due(), "stop redis");

    let mut owner = Bench::new(own(&part(On::Owner)));
    assert_eq!(owner_action(&mut owner, &copy), "start redis");
}
