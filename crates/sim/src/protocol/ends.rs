//! A takeover that finds the end of a log by reading two slots, in a log that is written, compacted and trimmed meanwhile (ADR 0051).
//!
//! The leader before tells where the log ends, at any time, and goes on as long as nobody is in its way. A rival may take the log over
//! and go on in its place; the `core` model has what becomes of their epochs. The candidate may sleep between any two of its steps.
//! Fillers, and owners beside the leader, are left to the simulation.

use super::checker::{Model, Steps};
use super::rule::{Rule, Rules};
use super::violation::{Promise, Violation};

/// How large a run is.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) writes: u8,
    pub(crate) rivals: u8,
}

/// The model with a configuration, and perhaps without a rule.
pub(crate) struct Ends {
    pub(crate) config: Config,
    pub(crate) rules: Rules,
}

/// What a slot holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Record {
    /// At this revision.
    Changes(u8),
    Takeover,
    /// The candidate's takeover.
    Own,
    Trimmed,
}

/// What the leader before knows of the log, or the candidate: no slot behind `slot` has a change at or below `through`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Known {
    slot: usize,
    through: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Telling {
    NotYet,
    /// It has read the published revision, and reads the slot next.
    HasRevision(u8),
    /// The other way round (only without the rule).
    HasSlot(usize),
    Told(Known),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Candidate {
    Idle,
    /// It knows that history is compacted so far, and looks next.
    Looks {
        compacted: u8,
    },
    /// It inserts this slot next.
    Inserts(Known),
    LooksAgain(Known),
    Owns,
}

/// The whole run.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    log: Vec<Record>,
    written: u8,
    published: u8,
    compacted: u8,
    rivals: u8,
    telling: Telling,
    candidate: Candidate,
}

impl State {
    fn end(&self) -> usize {
        self.log.len() - 1
    }

    fn is_empty(&self, slot: usize) -> bool {
        self.log.get(slot).is_none_or(|record| *record == Record::Trimmed)
    }

    /// All below the compacted revision may go, but for the newest slot and those right before a takeover (R7).
    fn may_go(&self, slot: usize) -> bool {
        matches!(self.log[slot], Record::Changes(revision) if revision < self.compacted)
            && matches!(self.log.get(slot + 1), Some(Record::Changes(_) | Record::Trimmed))
    }
}

impl Ends {
    fn others_steps(&self, state: &State, steps: &mut Steps<State>) {
        let mut add = |words: String, change: &dyn Fn(&mut State)| {
            let mut next = state.clone();
            change(&mut next);
            steps.add(next, || words);
        };
        let (slot, revision) = (state.end() + 1, state.written + 1);
        if state.written < self.config.writes && state.log.last() != Some(&Record::Own) {
            add(format!("revision {revision} is written to slot {slot}"), &|next| {
                next.log.push(Record::Changes(revision));
                next.written = revision;
            });
        }
        if state.rivals < self.config.rivals {
            add(format!("a rival takes slot {slot} over"), &|next| {
                next.log.push(Record::Takeover);
                next.rivals += 1;
            });
        }
        if state.published < state.written {
            add(format!("revision {} is published", state.published + 1), &|next| next.published += 1);
        }
        if state.compacted < state.published {
            add(format!("history is compacted at {}", state.published), &|next| {
                next.compacted = next.published
            });
        }
        for slot in (0..slot).filter(|slot| state.may_go(*slot)) {
            add(format!("slot {slot} is trimmed"), &|next| next.log[slot] = Record::Trimmed);
        }
    }

    fn tell(&self, state: &State, steps: &mut Steps<State>) {
        let (slot, through) = (state.end(), state.published);
        let (telling, read) = match state.telling {
            _ if state.rivals > 0 || state.log.contains(&Record::Own) => return,
            Telling::NotYet if self.rules.keeps(Rule::RevisionIsReadBeforeTheEnds) => {
                (Telling::HasRevision(through), "the published revision")
            }
            Telling::NotYet => (Telling::HasSlot(slot), "the end of the log"),
            Telling::HasRevision(through) => {
                (Telling::Told(Known { slot, through }), "the end, and tells both")
            }
            Telling::HasSlot(slot) => {
                (Telling::Told(Known { slot, through }), "the revision, and tells both")
            }
            Telling::Told(_) => return,
        };
        steps.add(State { telling, ..state.clone() }, || format!("the leader before reads {read}"));
    }

    /// Whether two reads of one snapshot say that the log ends at this slot.
    fn confirms(&self, state: &State, Known { slot, through }: Known) -> bool {
        let is_whole =
            state.compacted <= through || !self.rules.keeps(Rule::EndIsReadWithTheCompactedRevision);
        is_whole && !state.is_empty(slot) && state.is_empty(slot + 1)
    }

    fn confirms_own(&self, state: &State, own: Known) -> bool {
        let is_from_before = self.rules.keeps(Rule::CompactedRevisionIsFromBeforeTheFirstLook);
        self.confirms(state, if is_from_before { own } else { Known { through: state.compacted, ..own } })
    }

    fn candidate_steps(&self, state: &State, steps: &mut Steps<State>) {
        let with = |candidate| State { candidate, ..state.clone() };
        match state.candidate {
            Candidate::Idle => (0..=state.compacted).for_each(|compacted| {
                steps.add(with(Candidate::Looks { compacted }), || {
                    format!("the candidate has heard that history is compacted at {compacted}")
                });
            }),
            Candidate::Looks { compacted } => {
                let end = match state.telling {
                    Telling::Told(told) if self.confirms(state, told) => told.slot,
                    _ => state.end(),
                };
                let next = with(Candidate::Inserts(Known { slot: end + 1, through: compacted }));
                steps.add(next, || format!("the candidate finds that the log ends at slot {end}"));
            }
            Candidate::Inserts(Known { slot, .. }) if !state.is_empty(slot) => {
                steps.add(with(Candidate::Idle), || format!("the candidate finds slot {slot} taken"));
            }
            Candidate::Inserts(own) => {
                let mut next = with(Candidate::LooksAgain(own));
                match next.log.get_mut(own.slot) {
                    Some(trimmed) => *trimmed = Record::Own,
                    None => next.log.push(Record::Own),
                }
                steps.add(next, || format!("the candidate inserts its takeover in slot {}", own.slot));
            }
            Candidate::LooksAgain(own) if own.slot == state.end() || self.confirms_own(state, own) => {
                let violation = (own.slot != state.end()).then(|| {
                    let particulars = format!("it serves from slot {} of {}", own.slot, state.end());
                    Violation::new(Promise::NothingAcknowledgedIsLost, particulars)
                });
                steps.add_checked(with(Candidate::Owns), violation, || {
                    "the candidate owns the log".to_owned()
                });
            }
            Candidate::LooksAgain(_) => {
                steps.add(with(Candidate::Idle), || {
                    "the candidate's takeover is not the last slot".to_owned()
                });
            }
            Candidate::Owns => {}
        }
    }
}

impl Model for Ends {
    type State = State;

    fn start(&self) -> State {
        State {
            log: vec![Record::Takeover],
            written: 0,
            published: 0,
            compacted: 0,
            rivals: 0,
            telling: Telling::NotYet,
            candidate: Candidate::Idle,
        }
    }

    fn steps(&self, state: &State, steps: &mut Steps<State>) {
        if !self.is_answered(state) {
            self.others_steps(state, steps);
            self.tell(state, steps);
            self.candidate_steps(state, steps);
        }
    }

    fn is_answered(&self, state: &State) -> bool {
        state.candidate == Candidate::Owns
    }
}
