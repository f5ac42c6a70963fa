//! Calls to one lease table, and their responses. Recordings lack them.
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

/// The beginning or the end of the call with this index.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Its first attempt is about to be sent.
    Invoked(usize),
    /// Its outcome is final.
    Ended(usize),
}

/// The items of the table, by key.
pub type Table = [Option<Lease>; KEYS];

/// The calls to a table.
#[derive(Clone, Debug, Default)]
pub struct Calls {
    /// The table before them.
    pub initial: Table,
    /// In the order in which they began.
    pub calls: Vec<Call>,
    /// In the order of real time.
    pub steps: Vec<Step>,
    /// How many earlier calls are left out.
    pub forgotten: usize,
}

impl Calls {
    /// How many calls there have been.
    pub fn count(&self) -> usize {
        self.forgotten + self.calls.len()
    }

    /// Begins a call, and returns its number.
    pub fn invoke(&mut self, request: Request) -> usize {
        self.steps.push(Step::Invoked(self.calls.len()));
        self.calls.push(Call { request, outcome: Outcome::Unknown });
        self.count() - 1
    }

    /// Ends a call.
    pub fn end(&mut self, number: usize, outcome: Outcome) {
        let index = number - self.forgotten;
        self.calls[index].outcome = outcome;
        self.steps.push(Step::Ended(index));
    }

    /// Forgets the calls before the last scan that overlapped no other call, because it has shown
    /// the whole table. Writes of unknown outcome stay, since they may yet take effect.
    pub(crate) fn forget_settled(&mut self) {
        let Some(LoneScan { step, call, table }) = self.last_lone_scan() else { return };

        let is_pending = |call: &Call| call.request.is_write() && call.outcome == Outcome::Unknown;
        let later = self.calls.split_off(call);
        self.calls.retain(is_pending);
        let dropped = call - self.calls.len();

        let pending = (0..self.calls.len()).flat_map(|it| [Step::Invoked(it), Step::Ended(it)]);
        let moved = self.steps[step..].iter().map(|step| match *step {
            Step::Invoked(index) => Step::Invoked(index - dropped),
            Step::Ended(index) => Step::Ended(index - dropped),
        });
        self.steps = pending.chain(moved).collect();
        self.calls.extend(later);
        self.forgotten += dropped;
        self.initial = table;
    }

    fn last_lone_scan(&self) -> Option<LoneScan> {
        let mut found = None;
        let mut open = 0;
        for (step, pair) in self.steps.windows(2).enumerate() {
            if let [Step::Invoked(call), Step::Ended(_)] = *pair
                && open == 0
                && self.calls[call].request == Request::Scan
                && let Outcome::Ok(Response::Items(items)) = &self.calls[call].outcome
            {
                let item = |key| items.iter().find(|item| item.0 == key).map(|item| item.1);
                found = Some(LoneScan { step, call, table: std::array::from_fn(item) });
            }
            match pair[0] {
                Step::Invoked(_) => open += 1,
                Step::Ended(_) => open -= 1,
            }
        }
        found
    }
}

struct LoneScan {
    /// The index of its first step, and its own.
    step: usize,
    call: usize,
    table: Table,
}
