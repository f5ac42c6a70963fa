//! Calls to one lease table, and their responses. Only the simulation makes them; recordings lack
//! them.
//!
//! Invariant: a call is noted before its first attempt, and its outcome after its last one. Must
//! not judge.

/// The number of keys, which are `0..KEYS`.
pub const KEYS: usize = 3;

/// An item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lease {
    /// Rises with each take.
    pub counter: u64,
    /// The key of the sparse index.
    pub owner: Option<usize>,
}

/// A conditional update, which raises the counter and sets or removes the owner. It creates an item
/// that is absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Take {
    /// The item.
    pub key: usize,
    /// The counter that it must have; `None` if it must be absent.
    pub seen: Option<u64>,
    /// The new owner.
    pub owner: Option<usize>,
}

/// What a call asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// GetItem.
    Get(usize),
    /// Scan, in one page.
    Scan,
    /// Query of the index for the keys of this owner.
    Query(usize),
    /// PutItem, which returns the old item.
    Put(usize, Lease),
    /// DeleteItem, which returns the old item.
    Delete(usize),
    /// UpdateItem, which returns the new item.
    Update(Take),
    /// TransactWriteItems on two keys, which returns nothing.
    Transact([Take; 2]),
}

impl Request {
    /// Whether it can change the table.
    pub fn is_write(self) -> bool {
        !matches!(self, Request::Get(_) | Request::Scan | Request::Query(_))
    }
}

/// What a call returns. Lists are in the order of their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// It succeeded, with these items.
    Items(Vec<(usize, Lease)>),
    /// The keys that a Query found.
    Keys(Vec<usize>),
    /// A condition failed. These are the items whose conditions failed, unless they are absent.
    Failed(Vec<(usize, Lease)>),
}

/// How a call ended, after all its attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect once, before this response.
    Ok(Response),
    /// It had no effect.
    Refused,
    /// It may have taken effect, or may do so later.
    Unknown,
}

/// One call.
#[derive(Clone, Debug)]
pub struct Call {
    /// Its request.
    pub request: Request,
    /// `Unknown` while it is under way.
    pub outcome: Outcome,
}

/// The beginning or the end of the call with this number.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Its first attempt is about to be sent.
    Invoked(usize),
    /// Its outcome is final.
    Ended(usize),
}

/// All calls to a table that was empty before them.
#[derive(Debug, Default)]
pub struct Calls {
    /// By number.
    pub calls: Vec<Call>,
    /// In the order of real time.
    pub steps: Vec<Step>,
}

impl Calls {
    /// Begins a call, and returns its number.
    pub fn invoke(&mut self, request: Request) -> usize {
        let number = self.calls.len();
        self.calls.push(Call { request, outcome: Outcome::Unknown });
        self.steps.push(Step::Invoked(number));
        number
    }

    /// Ends a call.
    pub fn end(&mut self, number: usize, outcome: Outcome) {
        self.calls[number].outcome = outcome;
        self.steps.push(Step::Ended(number));
    }
}
