//! Compares a scenario's results on dockerd and Shoal, allowing for the differences that the manual lists.

use shoal_cluster_tests::CommandOutput;

/// Checks a scenario's runs. `is_listed` says that the manual lists it as a deliberate difference.
///
/// Both runs must succeed and print something, so that a broken scenario counts neither as equal nor as different.
pub(crate) fn check(docker: &CommandOutput, shoal: &CommandOutput, is_listed: bool) -> Result<(), String> {
    for (daemon, run) in [("dockerd", docker), ("Shoal", shoal)] {
        if run.code != 0 || run.out.trim().is_empty() {
            return Err(format!(
                "has no result on {daemon} (exit status {}):\n{}{}",
                run.code, run.out, run.err
            ));
        }
    }
    match (agrees(&docker.out, &shoal.out), is_listed) {
        (true, true) => Err("no longer differs; remove it from docs/reference/compatibility.md".to_owned()),
        (false, false) => Err(format!(
            "differs; fix Shoal, or list it in docs/reference/compatibility.md\n--- dockerd\n{}--- Shoal\n{}",
            docker.out, shoal.out
        )),
        _ => Ok(()),
    }
}

/// Compares line by line. Shoal may append a hint to an error message.
fn agrees(docker: &str, shoal: &str) -> bool {
    let line_agrees =
        |(docker, shoal): (&str, &str)| docker == shoal || docker.starts_with("error: ") && shoal.starts_with(docker);
    docker.lines().count() == shoal.lines().count() && docker.lines().zip(shoal.lines()).all(line_agrees)
}

#[test]
fn only_an_error_message_may_be_longer() {
    assert!(agrees(
        "404\nerror: No such image\n",
        "404\nerror: No such image; pull it\n"
    ));
    assert!(!agrees("error: No such image; pull it\n", "error: No such image\n"));
    assert!(!agrees("1\n", "10\n"));
    assert!(!agrees("1\n", "1\n2\n"));
}

#[test]
fn a_scenario_must_differ_exactly_if_it_is_listed() {
    let run = |code, out: &str| CommandOutput {
        code,
        out: out.to_owned(),
        err: String::new(),
        command: String::new(),
    };
    for is_listed in [false, true] {
        assert_eq!(check(&run(0, "a"), &run(0, "a"), is_listed).is_ok(), !is_listed);
        assert_eq!(check(&run(0, "a"), &run(0, "b"), is_listed).is_ok(), is_listed);
        assert!(check(&run(0, "a"), &run(1, "b"), is_listed).is_err());
        assert!(check(&run(1, "a"), &run(1, "a"), is_listed).is_err());
        assert!(check(&run(0, ""), &run(0, ""), is_listed).is_err());
    }
}
