//! Go templates. The input is the text, which is parsed in both dialects and expanded for a task.

use shoal_proto::model::Labels;
use shoal_proto::template::{Budget, Scope, TaskContext, Template};
use shoal_template::Dialect;

/// The budget of a name, which is the smallest and so keeps loops short.
const OUTPUT_BYTES_MAX: usize = 1 << 12;

/// Checks that the budget bounds the output, and that text without an action is unchanged.
pub fn run(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let is_format = shoal_template::Template::parse(&text, Dialect::Format, |_| Some("function")).is_ok();
    let template = Template::parse(&text, Scope::SecretOrConfig);
    let Ok(output) = template.and_then(|template| template.expand(&task(), &mut Budget::for_name())) else {
        return false;
    };
    assert!(
        output.len() <= OUTPUT_BYTES_MAX,
        "the output has {} bytes",
        output.len()
    );
    assert!(text.contains("{{") || output == text, "plain text changed");
    is_format
}

fn task() -> TaskContext {
    TaskContext {
        service_id: "sid".to_owned(),
        service_name: "web".to_owned(),
        service_labels: Labels::from([
            ("tier".to_owned(), "front".to_owned()),
            ("a.b".to_owned(), "é€".to_owned()),
        ]),
        node_id: "nid".to_owned(),
        node_hostname: "host1".to_owned(),
        node_architecture: "x86_64".to_owned(),
        node_os: "linux".to_owned(),
        task_id: "tid".to_owned(),
        task_name: "web.1.tid".to_owned(),
        task_slot: "1".to_owned(),
    }
}
