//! Queries other keepers on the agent's behalf, for their reachability (rule 14) or their newest lease set (rules 16
//! and 17).

use std::collections::{BTreeMap, BTreeSet};

use super::limits::{ASKED_MAX, SURVEY_REPEAT, SURVEY_WAIT, SURVEYS_MAX};
use super::waiter::Waiter;
use crate::engine::lease::Message;
use crate::engine::{NodeId, Nonce, SetId, VoterTime};
use crate::keeper_protocol::OperationOutcome;

/// The surveys in progress, keyed by the nonce of their queries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Surveys {
    in_progress: BTreeMap<Nonce, Survey>,
    last_nonce: u64,
}

#[derive(Clone, Debug)]
struct Survey {
    waiter: Waiter,
    /// The nodes that have not answered yet.
    waiting: BTreeSet<NodeId>,
    answers: Answers,
    next_request_at: VoterTime,
    until: VoterTime,
}

#[derive(Clone, Debug)]
enum Answers {
    Reached(BTreeMap<NodeId, bool>),
    Sets(BTreeMap<NodeId, Option<SetId>>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Whether each keeper is reachable and ready.
    Reach,
    /// The newest lease set that each keeper knows.
    Sets,
}

impl Surveys {
    /// Survey nonces count up from the keeper's own nonce, which distinguishes them from those of earlier keeper
    /// processes.
    pub fn new(nonce: Nonce) -> Self {
        Self { in_progress: BTreeMap::new(), last_nonce: nonce.0 }
    }

    /// Begins a survey.
    ///
    /// # Errors
    /// A limit would be exceeded.
    pub fn begin(
        &mut self,
        subject: Subject,
        waiter: Waiter,
        nodes: Vec<NodeId>,
        now: VoterTime,
    ) -> Result<(), String> {
        if nodes.len() > ASKED_MAX {
            return Err(format!("cannot query {} nodes: the limit is {ASKED_MAX}", nodes.len()));
        }
        if self.in_progress.len() >= SURVEYS_MAX {
            return Err(format!("{SURVEYS_MAX} queries to other keepers are in progress; retry when one has finished"));
        }
        self.last_nonce = self.last_nonce.wrapping_add(1);
        let answers = match subject {
            Subject::Reach => Answers::Reached(BTreeMap::new()),
            Subject::Sets => Answers::Sets(BTreeMap::new()),
        };
        let waiting = nodes.into_iter().collect();
        let survey = Survey { waiter, waiting, answers, next_request_at: now, until: now + SURVEY_WAIT };
        self.in_progress.insert(Nonce(self.last_nonce), survey);
        Ok(())
    }

    /// Records a reply to `Ping`.
    pub fn pong(&mut self, nonce: Nonce, from: NodeId, ready: bool) {
        self.answer(nonce, from, |answers| match answers {
            Answers::Reached(reached) => reached.insert(from, ready).is_none(),
            Answers::Sets(_) => false,
        });
    }

    /// Records a reply to `AskSet`.
    pub(crate) fn knows_set(&mut self, nonce: Nonce, from: NodeId, set: Option<SetId>) {
        self.answer(nonce, from, |answers| match answers {
            Answers::Sets(sets) => sets.insert(from, set).is_none(),
            Answers::Reached(_) => false,
        });
    }

    fn answer(&mut self, nonce: Nonce, from: NodeId, take: impl FnOnce(&mut Answers) -> bool) {
        if let Some(survey) = self.in_progress.get_mut(&nonce).filter(|s| s.waiting.contains(&from))
            && take(&mut survey.answers)
        {
            survey.waiting.remove(&from);
        }
    }

    /// The queries to send now.
    pub fn due(&mut self, now: VoterTime) -> Vec<(NodeId, Message)> {
        let mut questions = Vec::new();
        for (nonce, survey) in self.in_progress.iter_mut().filter(|(_, s)| s.next_request_at <= now) {
            survey.next_request_at = now + SURVEY_REPEAT;
            let question = match survey.answers {
                Answers::Reached(_) => Message::Ping { nonce: *nonce },
                Answers::Sets(_) => Message::AskSet { nonce: *nonce },
            };
            questions.extend(survey.waiting.iter().map(|node| (*node, question.clone())));
        }
        questions
    }

    /// Removes the surveys that are complete or have timed out, and returns their results.
    pub fn ended(&mut self, now: VoterTime) -> Vec<(Waiter, OperationOutcome)> {
        let over = self.in_progress.extract_if(.., |_, s| s.waiting.is_empty() || s.until <= now);
        over.map(|(_, survey)| (survey.waiter, survey.answers.into())).collect()
    }

    /// When the next retransmission or timeout is due.
    pub fn wake(&self) -> Option<VoterTime> {
        self.in_progress.values().map(|s| s.next_request_at.min(s.until)).min()
    }
}

impl From<Answers> for OperationOutcome {
    fn from(answers: Answers) -> Self {
        match answers {
            Answers::Reached(reached) => OperationOutcome::Reached(reached),
            Answers::Sets(sets) => OperationOutcome::Sets(sets),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITER: Waiter = Waiter { connection: 1, id: 4 };

    fn at(ms: u64) -> VoterTime {
        VoterTime::from_millis(ms)
    }

    #[test]
    fn a_survey_ends_early_once_everybody_has_answered() {
        let mut s = Surveys::new(Nonce(10));
        s.begin(Subject::Reach, WAITER, vec![NodeId(1), NodeId(2)], at(0)).unwrap();
        assert_eq!(s.due(at(0)).len(), 2);
        s.pong(Nonce(11), NodeId(1), true);
        assert!(s.ended(at(10)).is_empty());
        s.pong(Nonce(11), NodeId(2), false);
        let ended = s.ended(at(10));
        assert_eq!(ended, [(WAITER, OperationOutcome::Reached([(NodeId(1), true), (NodeId(2), false)].into()))]);
        assert_eq!(s.wake(), None);
    }

    #[test]
    fn a_survey_ends_after_its_wait_with_the_answers_it_has() {
        let mut s = Surveys::new(Nonce(10));
        s.begin(Subject::Sets, WAITER, vec![NodeId(1), NodeId(2)], at(0)).unwrap();
        s.due(at(0));
        s.knows_set(Nonce(11), NodeId(1), Some(SetId(3)));
        assert_eq!(s.due(at(100)), [(NodeId(2), Message::AskSet { nonce: Nonce(11) })], "only who has not answered");
        assert!(s.ended(at(999)).is_empty());
        assert_eq!(s.ended(at(1000)).len(), 1);
    }

    #[test]
    fn unrequested_and_mismatched_replies_are_ignored() {
        let mut s = Surveys::new(Nonce(10));
        s.begin(Subject::Reach, WAITER, vec![NodeId(1)], at(0)).unwrap();
        s.pong(Nonce(11), NodeId(9), true);
        s.pong(Nonce(99), NodeId(1), true);
        s.knows_set(Nonce(11), NodeId(1), None);
        assert!(s.ended(at(10)).is_empty());
    }
}
