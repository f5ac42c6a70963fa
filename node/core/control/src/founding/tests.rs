//! Tests of the decision that a directory without a cluster makes after each round of probes.

use tristream_base::members::Successor;
use tristream_base::witness::Witness;
use tristream_proto::domain::Durability;

use super::*;

const ZONES: [&str; 3] = ["az-b", "az-a", "az-c"];

fn identity(az: &str, nonce: &str) -> Identity {
    Identity { format: 1, az: az.to_owned(), nonce: nonce.to_owned(), ..Identity::default() }
}

fn empty() -> [Identity; 3] {
    [identity("az-a", "1"), identity("az-b", "2"), identity("az-c", "3")]
}

fn founded(cluster: &str) -> [Identity; 3] {
    let [a, b, c] = empty();
    let founding = Some(document(cluster.to_owned(), &a, &responses(&[&b, &c])));
    [a, b, c].map(|identity| Identity { founding: founding.clone(), ..identity })
}

fn responses(of: &[&Identity]) -> Responses {
    of.iter().map(|i| (i.az.clone(), ProbeResponder::new((*i).clone(), 1).probe())).collect()
}

fn step(me: &Identity, arrival: Arrival, others: &[&Identity]) -> Step {
    decide(me, &arrival, &ZONES, &responses(others))
}

#[test]
fn only_the_first_zone_founds_and_only_when_all_are_empty() {
    let [a, b, c] = empty();
    for arrival in [Arrival::Found, Arrival::Join] {
        assert_eq!(step(&a, arrival.clone(), &[&b, &c]), Step::Found);
        assert_eq!(step(&a, arrival.clone(), &[&b]), Step::Wait);
        assert_eq!(step(&b, arrival, &[&a, &c]), Step::Wait);
    }
    assert_eq!(founded("x").map(|node| node.node()), [1, 2, 3].map(|id| Some(NodeId(id))));
}

#[test]
fn a_directory_in_place_of_a_lost_one_is_refused_or_asks_for_admission() {
    let [a, b, c] = founded("x");
    assert_eq!(step(&empty()[1], Arrival::Found, &[&a]), Step::Enter(Box::new(b.clone())));
    for (new, others) in [(identity("az-b", "new"), [&a, &c]), (identity("az-a", "new"), [&b, &c])]
    {
        assert!(
            matches!(step(&new, Arrival::Found, &others), Step::Refuse(why) if why.contains("--join"))
        );
        assert_eq!(step(&new, Arrival::Join, &others), Step::Apply);
    }
}

#[test]
fn an_admitted_directory_finds_its_new_id() {
    let [mut a, ..] = founded("x");
    let new = identity("az-c", "new");
    let az = new.az.clone();
    let nonce = new.nonce.clone();
    a.successors.push(Successor {
        node: NodeId(4),
        az,
        nonce,
        replaces: Some(NodeId(3)),
        address: None,
    });
    let Step::Enter(entered) = step(&new, Arrival::Join, &[&a]) else { panic!("not admitted") };
    assert_eq!(entered.node(), Some(NodeId(4)));
}

#[test]
fn a_node_joins_only_the_one_cluster_that_it_is_meant_for() {
    let [a, b, c] = founded("x");
    let [_, stranger, _] = founded("y");
    let new = identity("az-c", "new");
    let rejoin = Arrival::Rejoin(Box::new(c));
    assert!(matches!(step(&new, Arrival::Join, &[&a, &stranger]), Step::Refuse(_)));
    assert!(matches!(step(&new, rejoin.clone(), &[&stranger]), Step::Refuse(_)));
    assert_eq!(step(&new, rejoin, &[&a, &b]), Step::Apply);
}

#[test]
fn no_cluster_is_founded_over_the_data_of_a_rejoining_node() {
    let [a, b, c] = empty();
    let [former, ..] = founded("x");
    assert_eq!(step(&a, Arrival::Rejoin(Box::new(former)), &[&b, &c]), Step::Wait);
    let rejoining = ProbeResponder::new(c, 1).with(Durability::default(), Witness::default(), true);
    let mut all = responses(&[&b]);
    all.insert("az-c".to_owned(), rejoining.probe());
    assert_eq!(decide(&a, &Arrival::Join, &ZONES, &all), Step::Wait);
}

#[test]
fn a_restored_directory_founds_the_cluster_in_any_zone() {
    let [a, b, c] = empty();
    let c = Identity { restored_ids_from: Some(NodeId(7)), ..c };
    assert_eq!(step(&a, Arrival::Join, &[&b, &c]), Step::Wait);
    assert_eq!(step(&c, Arrival::Found, &[&a, &b]), Step::Found);
    let founding = document("x".to_owned(), &c, &responses(&[&a, &b]));
    assert_eq!((founding.is_restored, founding.names(&a).map(|f| f.node)), (true, Some(NodeId(7))));
    let c = Identity { nonce: "restored".to_owned(), ..c };
    assert!(matches!(step(&c, Arrival::Join, &[&founded("y")[0]]), Step::Refuse(_)));
}
