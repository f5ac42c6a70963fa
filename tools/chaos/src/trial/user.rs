//! The user as whom a trial that runs as root starts its programs.

use std::str::FromStr;

use anyhow::Context;

const USERS: &str = "/etc/passwd";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) home: String,
}

impl FromStr for User {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<User> {
        // An image may have no such file.
        let users = std::fs::read_to_string(USERS).unwrap_or_default();
        find(text, &users).with_context(|| format!("{USERS} has no such user"))
    }
}

/// As in Docker, a number needs no entry.
fn find(wanted: &str, users: &str) -> Option<User> {
    let listed = users.lines().find_map(|line| {
        let [name, _, uid, gid, _, home, ..] = Vec::from_iter(line.split(':'))[..] else {
            return None;
        };
        let user = User { uid: uid.parse().ok()?, gid: gid.parse().ok()?, home: home.to_owned() };
        [name, uid].contains(&wanted).then_some(user)
    });
    listed.or_else(|| wanted.parse().ok().map(|uid| User { uid, gid: uid, home: "/".to_owned() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_a_name_or_a_number() {
        let users = "broken\nroot:x:0:0::/root:/bin/sh\napp:x:1000:50:App:/home/app:/bin/sh\n";
        let app = User { uid: 1000, gid: 50, home: "/home/app".to_owned() };
        assert_eq!(find("app", users), Some(app.clone()));
        assert_eq!(find("1000", users), Some(app));
        assert_eq!(find("7", users), Some(User { uid: 7, gid: 7, home: "/".to_owned() }));
        assert_eq!(find("nobody", users), None);
    }
}
