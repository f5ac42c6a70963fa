//! A flow whose pattern changes between two runs.

use super::*;

impl World {
    fn reconfigure(&mut self, pattern: &str, stream: &str, position: &str) {
        let flow =
            json!({"filePattern": pattern, "kinesisStream": stream, "initialPosition": position});
        self.settings = config::Flow::parse(flow, self.root.path()).unwrap();
    }
}

#[test]
fn a_changed_pattern_neither_skips_nor_repeats() {
    for position in ["START_OF_FILE", "END_OF_FILE"] {
        let mut world = World::new("app.log");
        world.append("app.log", "a\n");
        world.once();
        for (pattern, line) in
            [("app*", "b"), ("{app.log,other}", "c"), ("app.log", "d"), ("app*", "e")]
        {
            world.append("app.log", format!("{line}\n"));
            world.reconfigure(pattern, "s", position);
            assert_eq!(world.once(), sent(&[line]), "{pattern} {position}");
        }
    }
}

#[test]
fn a_rotation_at_the_same_time_is_followed() {
    for by_copy in [false, true] {
        let mut world = World::new("log");
        world.append("log", "a\n");
        world.once();
        for line in ["b\n", "c\n"] {
            world.append("log", line);
            world.rotate(by_copy);
        }
        world.append("log", "d\n");
        world.reconfigure("log*", "s", "END_OF_FILE");
        assert_eq!(world.once(), sent(&["b", "c", "d"]));
    }
}

#[test]
fn the_position_applies_to_older_files_that_only_the_new_pattern_matches() {
    for (position, expected) in [("START_OF_FILE", &["old", "b"][..]), ("END_OF_FILE", &["b"])] {
        let mut world = World::new("a.log");
        world.append("other.log", "old\n");
        world.append("a.log", "a\n");
        world.once();
        world.append("a.log", "b\n");
        world.reconfigure("*.log", "s", position);
        let (mut stored, _) = world.once();
        stored.sort_by(|one, other| other.cmp(one));
        assert_eq!(stored, expected);
    }
}

#[test]
fn a_narrower_pattern_leaves_the_other_files() {
    let mut world = World::new("*.log");
    for (pattern, expected) in [("*.log", &["a", "b"][..]), ("a.log", &["a"]), ("b*", &["b", "b"])]
    {
        world.append("a.log", "a\n");
        world.append("b.log", "b\n");
        world.reconfigure(pattern, "s", "START_OF_FILE");
        assert_eq!(world.once(), sent(expected), "{pattern}");
    }
}

#[test]
fn another_destination_inherits_nothing() {
    let mut world = World::new("log");
    world.append("log", "a\n");
    world.once();
    world.reconfigure("log*", "other", "START_OF_FILE");
    assert_eq!(world.once(), sent(&["a"]));
}

#[test]
fn a_checkpoint_without_a_destination_is_neither_inherited_nor_ignored() {
    let mut world = World::new("log");
    world.append("log", "a\n");
    world.once();
    let path = world.directory.file(&world.settings.name());
    let mut checkpoint: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    checkpoint.as_object_mut().unwrap().remove("owner").unwrap();
    fs::write(path, checkpoint.to_string()).unwrap();

    world.reconfigure("log*", "s", "END_OF_FILE");
    assert!(world.open().err().unwrap().to_string().contains("formerFilePattern"));
    world.reconfigure("other", "s", "END_OF_FILE");
    assert_eq!(world.once(), sent(&[]));
}
