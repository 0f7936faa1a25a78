//! Both clients show the daemon's warnings about `shoal.*` labels that are misspelled or in the wrong place.

use shoal_cluster_tests::{Client, Swarm};

const MISSPELLED: &str = "did you mean shoal.at-most-one?";
const MISPLACED: &str = "label shoal.at-most-one has no effect on a service's containers";

#[test]
fn labels_without_effect_are_accepted_with_a_warning() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let file = swarm.directory().join("stack.yml");
    let service = format!("{{image: '{image}', labels: [shoal.at-most-one=true], deploy: {{replicas: 0}}}}");
    std::fs::write(&file, format!("version: '3.8'\nservices: {{db: {service}}}")).unwrap();
    let output = |client, line: &str| {
        let output = swarm.hosts[0].client(client, &line.split(' ').collect::<Vec<_>>());
        format!("{}\n{}", output.ok(), output.err)
    };
    let assert_warns = |client, line: &str, expected: &str| {
        let text = output(client, line);
        assert!(text.contains(expected), "{client:?} {line}: {text}");
    };
    let typo = "--label shoal.at-most-once=true";
    for (client, name) in [(Client::Docker, "one"), (Client::Shoal, "two")] {
        assert_warns(
            client,
            &format!("service create -d --name {name} --replicas 0 {typo} {image}"),
            MISSPELLED,
        );
        let update = format!("service update -d {name} --label-rm shoal.at-most-once");
        assert_warns(
            client,
            &format!("{update} --container-label-add shoal.at-most-one=true"),
            MISPLACED,
        );
        assert_warns(client, &format!("service rollback -d {name}"), MISSPELLED);
        assert!(!output(client, &update).contains("no effect"));

        let run = format!("run --rm --network none --label shoal.privileged=true {image} true");
        assert_warns(client, &run, "has no effect on a standalone container");

        // The Docker CLI prints the warnings only for the services that a deploy updates.
        let deploy = format!("stack deploy --detach=true -c {} {name}", file.display());
        let first = output(client, &deploy);
        assert!(client == Client::Docker || first.contains(MISPLACED), "{first}");
        assert_warns(Client::Shoal, &format!("explain {name}_db"), MISPLACED);
        assert_warns(client, &deploy, MISPLACED);
    }
    assert_warns(Client::Shoal, &format!("plan --name three {typo} {image}"), MISSPELLED);

    let version = output(Client::Docker, "info --format {{.Swarm.Cluster.Version.Index}}");
    let url = format!("http://localhost/swarm/update?version={}", version.trim());
    let spec = r#"{"Name": "default", "Labels": {"shoal.rebalanse": "true"}}"#;
    let socket = swarm.hosts[0].socket().display().to_string();
    shoal_cluster_tests::run_ok("curl", &["-sSf", "--unix-socket", &socket, "--json", spec, &url]);
    for client in [Client::Docker, Client::Shoal] {
        assert_warns(
            client,
            "info",
            "has no effect on the swarm: did you mean shoal.rebalance?",
        );
    }
}
