//! The rule by which both ports admit connections: clients leave a reserve of file descriptors to
//! the node.
//!
//! Owns the count of connections. Invariants: clients never hold more than all descriptors but the
//! reserve; a peer gets through while they hold all of these. The peer port cannot tell a peer from
//! a client before the first request, so then it admits a few newcomers, and lets only peers stay.
//! Must not know what connections carry.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Descriptors that clients leave to the node: the log opens about 100 files, and each of up to 47
/// peers has up to four connections in each direction. Of few descriptors it is the half.
const RESERVE: usize = 512;
/// Newcomers at a time. They are part of the reserve.
const NEWCOMERS_MAX: usize = 64;

/// A port that others connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// HTTP, for Kinesis clients and monitors.
    Kinesis,
    /// gRPC, for native clients and the other nodes.
    Peer,
}

impl Port {
    /// Its name in metrics and the log.
    pub fn name(self) -> &'static str {
        match self {
            Port::Kinesis => "kinesis",
            Port::Peer => "peer",
        }
    }
}

/// Whose a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Client,
    /// Came while clients held all their places, and has asked nothing yet.
    Newcomer,
    Peer,
    /// A newcomer that turned out to be a client, or a connection that was meant for another node.
    /// It is being closed.
    Refused,
}

/// The places of a node's connections. Clones share them.
#[derive(Clone, Debug)]
pub struct Admission(Arc<Mutex<Held>>);

#[derive(Debug)]
struct Held {
    clients_max: usize,
    /// By port.
    clients: [usize; 2],
    newcomers: usize,
}

impl Admission {
    /// For a process that may have so many descriptors.
    pub fn new(descriptors_max: usize) -> Admission {
        let clients_max = descriptors_max - RESERVE.min(descriptors_max / 2);
        Admission(Arc::new(Mutex::new(Held { clients_max, clients: [0; 2], newcomers: 0 })))
    }

    /// A place for a connection to a port that takes so many clients; `None` if it must be closed.
    pub(super) fn admit(&self, port: Port, clients_max: usize) -> Option<Place> {
        let mut held = self.0.lock();
        let standing = if held.has_room(port, clients_max) {
            Standing::Client
        } else if port == Port::Peer && held.newcomers < NEWCOMERS_MAX {
            Standing::Newcomer
        } else {
            return None;
        };
        *held.count(port, standing)? += 1;
        let standing = Mutex::new(standing);
        let asked = CancellationToken::new();
        let refused = CancellationToken::new();
        Some(Place { admission: self.clone(), port, clients_max, standing, asked, refused })
    }
}

impl Held {
    fn has_room(&self, port: Port, clients_max: usize) -> bool {
        self.clients[port as usize] < clients_max
            && self.clients.iter().sum::<usize>() < self.clients_max
    }

    /// Where a connection counts. Peers are few, and always admitted.
    fn count(&mut self, port: Port, standing: Standing) -> Option<&mut usize> {
        match standing {
            Standing::Client => Some(&mut self.clients[port as usize]),
            Standing::Newcomer | Standing::Refused => Some(&mut self.newcomers),
            Standing::Peer => None,
        }
    }
}

/// The place of one connection, free again once it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    admission: Admission,
    port: Port,
    clients_max: usize,
    standing: Mutex<Standing>,
    /// Cancelled once the connection has asked something.
    asked: CancellationToken,
    /// Cancelled once the connection is refused.
    refused: CancellationToken,
}

impl Place {
    /// Whether the connection may stay, now that it has asked something as a peer or as a client.
    pub(super) fn may_stay(&self, is_peer: bool) -> bool {
        let mut standing = self.standing.lock();
        let mut held = self.admission.0.lock();
        let now = match *standing {
            Standing::Client | Standing::Newcomer if is_peer => Standing::Peer,
            Standing::Newcomer if held.has_room(self.port, self.clients_max) => Standing::Client,
            Standing::Newcomer => Standing::Refused,
            settled => settled,
        };
        self.settle(&mut standing, &mut held, now);
        now != Standing::Refused
    }

    /// Refuses the connection, also if it was allowed to stay before.
    pub(super) fn dismiss(&self) {
        self.settle(&mut self.standing.lock(), &mut self.admission.0.lock(), Standing::Refused);
    }

    fn settle(&self, standing: &mut Standing, held: &mut Held, now: Standing) {
        if now != *standing {
            held.count(self.port, *standing).into_iter().for_each(|count| *count -= 1);
            held.count(self.port, now).into_iter().for_each(|count| *count += 1);
            *standing = now;
        }
        if now == Standing::Refused {
            self.refused.cancel();
        }
        self.asked.cancel();
    }

    /// Waits for the first question. Gives whether the connection may stay.
    pub(super) async fn first_question(&self) -> bool {
        self.asked.cancelled().await;
        *self.standing.lock() != Standing::Refused
    }

    /// Waits until the connection is refused.
    pub(super) async fn refusal(&self) {
        self.refused.cancelled().await;
    }

    /// Whether it has to show yet that a peer opened it.
    pub(super) fn is_newcomer(&self) -> bool {
        *self.standing.lock() == Standing::Newcomer
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let standing = *self.standing.get_mut();
        let mut held = self.admission.0.lock();
        held.count(self.port, standing).into_iter().for_each(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANY: usize = 4_096;

    fn fill(admission: &Admission, port: Port, clients_max: usize) -> Vec<Place> {
        let mut places = Vec::new();
        while let Some(place) = admission.admit(port, clients_max).filter(|it| !it.is_newcomer()) {
            places.push(place);
        }
        places
    }

    #[test]
    fn clients_of_both_ports_leave_the_reserve() {
        for (descriptors, clients) in
            [(2_048, 1_536), (1_024, 512), (512, 256), (300, 150), (1, 1), (0, 0)]
        {
            let admission = Admission::new(descriptors);
            let native = fill(&admission, Port::Peer, 100);
            assert_eq!(native.len(), clients.min(100), "a port has a limit of its own");
            let kinesis = fill(&admission, Port::Kinesis, MANY);
            assert_eq!(native.len() + kinesis.len(), clients, "of {descriptors}");
            drop((native, kinesis));
            assert_eq!(fill(&admission, Port::Kinesis, MANY).len(), clients, "all came back");
        }
        assert_eq!(fill(&Admission::new(usize::MAX), Port::Kinesis, MANY).len(), MANY);
    }

    #[test]
    fn peers_get_through_when_clients_hold_all_places() {
        let admission = Admission::new(1_024);
        let clients = fill(&admission, Port::Kinesis, MANY);
        let mut peers = Vec::new();
        for _ in 0..2 * NEWCOMERS_MAX {
            let peer = admission.admit(Port::Peer, MANY).expect("a newcomer");
            assert!(peer.may_stay(true));
            peers.push(peer);
        }
        let mut newcomers: Vec<Place> =
            std::iter::from_fn(|| admission.admit(Port::Peer, MANY)).collect();
        assert_eq!(newcomers.len(), NEWCOMERS_MAX);
        let client = newcomers.pop().expect("a newcomer");
        assert!(!client.may_stay(false), "refused once and for all");
        assert!(!client.may_stay(true), "refused once and for all");
        assert!(admission.admit(Port::Peer, MANY).is_none(), "it counts until it is closed");
        drop(client);
        assert!(admission.admit(Port::Peer, MANY).is_some());

        drop(clients);
        let lucky = newcomers.pop().expect("a newcomer");
        assert!(lucky.may_stay(false), "there is room again");
    }

    #[test]
    fn a_peer_gives_back_the_place_of_a_client() {
        let admission = Admission::new(2);
        let peer = admission.admit(Port::Peer, MANY).expect("a place");
        assert!(admission.admit(Port::Kinesis, MANY).is_none());
        assert!(peer.may_stay(true));
        let client = admission.admit(Port::Kinesis, MANY).expect("the place of the peer");
        drop(peer);
        assert!(admission.admit(Port::Kinesis, MANY).is_none());
        drop(client);
        assert!(admission.admit(Port::Kinesis, MANY).is_some());
    }
}
