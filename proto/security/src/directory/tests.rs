//! Tests of the directory's changes, refusals, limits and stored formats.

use super::*;
use crate::policy::administrator;

fn user(name: &str) -> Change {
    Change::CreateUser { name: name.into(), account: "111111111111".into(), now: Timestamp(1) }
}

fn key(id: &str, user: &str) -> Change {
    let secret = serde_json::from_str(r#"{"secret":"s","value":"v"}"#).unwrap();
    Change::CreateKey {
        id: id.into(),
        key: Key { user: user.into(), created: Timestamp(2), secret, is_paused: false },
    }
}

fn put(name: &str, text: &str) -> Change {
    Change::PutPolicy { name: name.into(), text: text.into() }
}

fn attach(user: &str, policy: &str) -> Change {
    Change::Attach { user: user.into(), policy: policy.into() }
}

fn detach(user: &str, policy: &str) -> Change {
    Change::Detach { user: user.into(), policy: policy.into() }
}

fn after(start: Directory, changes: impl IntoIterator<Item = Change>) -> Directory {
    changes.into_iter().fold(start, |directory, change| directory.apply(&change).unwrap())
}

fn additions() -> [Change; 4] {
    [user("ann"), key("K", "ann"), put("p", "{}"), attach("ann", "p")]
}

fn removals() -> [Change; 4] {
    [
        detach("ann", "p"),
        Change::DeletePolicy { name: "p".into() },
        Change::RevokeKey { id: "K".into() },
        Change::DeleteUser { name: "ann".into() },
    ]
}

fn sample() -> Directory {
    after(Directory::default(), additions())
}

#[test]
fn the_stored_format_of_a_directory_never_changes() {
    let text = concat!(
        r#"{"users":{"ann":{"account":"111111111111","created":1,"policies":["p"]}},"#,
        r#""keys":{"K":{"user":"ann","created":2,"secret":{"secret":"s","value":"v"}}},"#,
        r#""policies":{"p":"{}"}}"#,
    );
    assert_eq!(serde_json::to_string(&sample()).unwrap(), text);
    assert_eq!(serde_json::from_str::<Directory>(text).unwrap(), sample());
    assert_eq!(Key::context("K", "ann"), "access key K of ann");
}

#[test]
fn the_stored_format_of_a_change_never_changes() {
    let texts = [
        r#"{"change":"create_user","name":"ann","account":"111111111111","now":1}"#,
        r#"{"change":"create_key","id":"K","key":{"user":"ann","created":2,"secret":{"secret":"s","value":"v"}}}"#,
        r#"{"change":"put_policy","name":"p","text":"{}"}"#,
        r#"{"change":"attach","user":"ann","policy":"p"}"#,
        r#"{"change":"detach","user":"ann","policy":"p"}"#,
        r#"{"change":"delete_policy","name":"p"}"#,
        r#"{"change":"revoke_key","id":"K"}"#,
        r#"{"change":"delete_user","name":"ann"}"#,
    ];
    for (change, text) in additions().into_iter().chain(removals()).zip(texts) {
        assert_eq!(serde_json::to_string(&change).unwrap(), text);
        assert_eq!(serde_json::from_str::<Change>(text).unwrap(), change);
        assert!(serde_json::from_str::<Change>(&text.replacen('{', r#"{"new":1,"#, 1)).is_err());
    }
}

#[test]
fn removals_undo_additions() {
    assert_eq!(after(sample(), removals()), Directory::default());
    assert_eq!(
        after(sample(), removals().into_iter().take(3)),
        after(Directory::default(), [user("ann")])
    );
}

#[test]
fn deleting_a_user_deletes_only_its_keys() {
    let changes = [user("bob"), key("L", "bob"), Change::DeleteUser { name: "bob".into() }];
    assert_eq!(after(sample(), changes), sample());
}

#[test]
fn a_replaced_policy_is_parsed_again() {
    let parsed =
        |directory: &Directory| format!("{:?}", directory.policies_of(&directory.users["ann"]));
    let expected = |text| format!("{:?}", [("p", Policy::parse_or_deny(text, Kind::Identity))]);
    let before = sample();
    let text = administrator();
    assert_eq!(parsed(&before), expected("{}"));
    assert_eq!(parsed(&after(before, [put("p", &text), put("unused", "{}")])), expected(&text));
}

#[test]
fn changes_that_do_not_fit_the_directory_are_refused() {
    let directory = after(sample(), [user("bob")]);
    for (change, expected) in [
        (user("ann"), "the user ann already exists"),
        (Change::DeleteUser { name: "x".into() }, "there is no user x"),
        (key("L", "x"), "there is no user x"),
        (Change::RevokeKey { id: "x".into() }, "there is no key x"),
        (Change::DeletePolicy { name: "x".into() }, "there is no policy x"),
        (
            Change::DeletePolicy { name: "p".into() },
            "the policy p is attached to ann: detach it first",
        ),
        (attach("x", "p"), "there is no user x"),
        (attach("ann", "x"), "there is no policy x"),
        (detach("x", "p"), "there is no user x"),
        (detach("bob", "p"), "the policy p is not attached to bob"),
    ] {
        assert_eq!(directory.apply(&change).unwrap_err(), expected);
    }
}

#[test]
fn the_proposer_checks_names_accounts_and_policies() {
    let padded = |length| administrator() + &" ".repeat(length - administrator().len());
    for change in [
        user("aZ0+=,.@_-"),
        user(&"a".repeat(64)),
        put(&"a".repeat(128), &padded(POLICY_BYTES_MAX)),
    ] {
        change.check().unwrap();
    }
    for (change, cause) in [
        (user(""), "1 to 64"),
        (user("a:root"), "1 to 64"),
        (user(&"a".repeat(65)), "1 to 64"),
        (
            Change::CreateUser { name: "a".into(), account: "1".into(), now: Timestamp(1) },
            "12 digits",
        ),
        (put(&"a".repeat(129), &administrator()), "1 to 128"),
        (put("p", &padded(POLICY_BYTES_MAX + 1)), "at most"),
        (put("p", "{}"), "no Statement"),
    ] {
        assert!(change.check().unwrap_err().contains(cause), "{cause}");
    }
}

/// Checks that `directory` has room for exactly one more addition, and returns it full.
fn fill(directory: Directory, add: impl Fn(&str) -> Change, limit: &str) -> Directory {
    let full = after(directory, [add("last")]);
    assert!(full.apply(&add("extra")).unwrap_err().ends_with(limit), "{limit}");
    full
}

#[test]
fn a_cluster_has_limits() {
    let mut directory = sample();
    let ann = directory.users["ann"].clone();
    let policy = directory.policies["p"].clone();
    directory.users.extend((2..USERS_MAX).map(|n| (n.to_string(), ann.clone())));
    directory.policies.extend((2..POLICIES_MAX).map(|n| (n.to_string(), policy.clone())));
    let directory = fill(directory, user, "5000 users");
    fill(directory, |name| put(name, "{}"), "5000 policies").apply(&put("p", "[]")).unwrap();

    let large = after(sample(), [put("p", &" ".repeat(POLICIES_BYTES_MAX - 1))]);
    fill(large, |name| put(name, " "), "4194304 bytes of policies");
}

#[test]
fn a_user_has_limits() {
    let keys = (2..USER_KEYS_MAX).map(|n| key(&n.to_string(), "ann"));
    let full = fill(after(sample(), keys), |id| key(id, "ann"), "10 keys");
    after(full, [user("bob"), key("L", "bob")]);

    let names = (2..USER_POLICIES_MAX).map(|n| n.to_string());
    let attached = after(sample(), names.flat_map(|name| [put(&name, "{}"), attach("ann", &name)]));
    let directory = after(attached, [put("last", "{}"), put("extra", "{}")]);
    let full = fill(directory, |name| attach("ann", name), "20 policies");
    assert_eq!(full.apply(&attach("ann", "p")).unwrap(), full);
}
