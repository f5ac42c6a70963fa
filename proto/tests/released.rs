//! The protobuf descriptors still have every field, enum value and method of the last release.
//!
//! `released.txt` has one line for each. Messages may gain fields, and services methods. At a
//! release, run this test with `TRISTREAM_RECORD_RELEASE=1`, which adds the new lines.

use std::collections::BTreeSet;

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind};

const RELEASED: &str = "tests/released.txt";

fn field_line(field: &FieldDescriptor) -> String {
    let kind = match field.kind() {
        Kind::Message(message) => message.name().to_owned(),
        Kind::Enum(values) => values.name().to_owned(),
        scalar => format!("{scalar:?}"),
    };
    let repeated = if field.is_list() || field.is_map() { "repeated " } else { "" };
    let oneof = field.containing_oneof().map(|oneof| format!(" in {}", oneof.name()));
    let name = field.full_name();
    let number = field.number();
    format!("field {name} = {number}: {repeated}{kind}{}", oneof.unwrap_or_default())
}

fn lines(pool: &DescriptorPool) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for message in pool.all_messages() {
        lines.extend(message.fields().map(|field| field_line(&field)));
    }
    for values in pool.all_enums() {
        lines.extend(
            values.values().map(|it| format!("value {} = {}", it.full_name(), it.number())),
        );
    }
    for service in pool.services() {
        lines.extend(service.methods().map(|method| {
            let stream = |is_one| if is_one { "stream " } else { "" };
            let input =
                format!("{}{}", stream(method.is_client_streaming()), method.input().name());
            let output =
                format!("{}{}", stream(method.is_server_streaming()), method.output().name());
            format!("rpc {}({input}): {output}", method.full_name())
        }));
    }
    lines
}

#[test]
fn the_wire_has_everything_that_was_released() {
    let files = std::fs::read_dir("v1").unwrap().map(|entry| entry.unwrap().path());
    let files = files.filter(|path| path.extension().is_some_and(|it| it == "proto"));
    let descriptors = protox::compile(files, ["."]).unwrap();
    let now = lines(&DescriptorPool::from_file_descriptor_set(descriptors).unwrap());
    let released = std::fs::read_to_string(RELEASED).unwrap();
    let missing: Vec<&str> = released.lines().filter(|line| !now.contains(*line)).collect();
    assert!(missing.is_empty(), "released, and now changed or removed: {missing:#?}");
    if std::env::var_os("TRISTREAM_RECORD_RELEASE").is_some() {
        std::fs::write(RELEASED, now.iter().map(|line| format!("{line}\n")).collect::<String>())
            .unwrap();
    } else {
        assert!(!released.is_empty());
    }
}
