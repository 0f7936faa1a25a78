//! Compares the current `shoal.proto` with the released one. This covers fields that the recorded traffic leaves unset.
//!
//! Names of messages and fields are not sent, so they may change. Method paths, field numbers and types may not.

use protox::Compiler;
use protox::prost_reflect::{DescriptorPool, Kind, MessageDescriptor};
use shoal_format_tests::fixture;

fn compile(directory: &str) -> DescriptorPool {
    Compiler::new([fixture(directory)])
        .unwrap()
        .open_file("shoal.proto")
        .unwrap()
        .descriptor_pool()
}

fn assert_compatible(old: &MessageDescriptor, new: &MessageDescriptor) {
    for field in old.fields() {
        let name = field.full_name();
        let current = new
            .get_field(field.number())
            .unwrap_or_else(|| panic!("{name} was removed or renumbered"));
        if let Some(same_name) = new.get_field_by_name(field.name()) {
            assert_eq!(same_name.number(), field.number(), "{name} was renumbered");
        }
        assert_eq!(current.cardinality(), field.cardinality(), "{name}");
        assert_eq!(current.supports_presence(), field.supports_presence(), "{name}");
        match (field.kind(), current.kind()) {
            (Kind::Message(old), Kind::Message(new)) => assert_compatible(&old, &new),
            (old, new) => assert_eq!(new, old, "{name}"),
        }
    }
}

#[test]
fn released_methods_and_fields_are_unchanged() {
    let (released, current) = (compile("v1"), compile("../../proto/proto"));
    assert_eq!(released.services().len(), 5);
    for service in released.services() {
        let name = service.full_name();
        let current = current
            .get_service_by_name(name)
            .unwrap_or_else(|| panic!("{name} was removed"));
        for old in service.methods() {
            let name = old.full_name();
            let new = current.methods().find(|new| new.name() == old.name());
            let new = new.unwrap_or_else(|| panic!("{name} was removed"));
            assert_eq!(new.is_client_streaming(), old.is_client_streaming(), "{name}");
            assert_eq!(new.is_server_streaming(), old.is_server_streaming(), "{name}");
            assert_compatible(&old.input(), &new.input());
            assert_compatible(&old.output(), &new.output());
        }
    }
}
