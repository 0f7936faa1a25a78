//! `shoald admit`, with which `shoal migrate` checks Docker's objects before there is a swarm. It starts no daemon.
//!
//! Each line of the input is a kind of object, a space, and the JSON of the API request that creates it. The answer is a
//! line with `{"Ok": ID}` or `{"Err": PROBLEM}`. A simulated swarm keeps the accepted objects, so that later ones can refer
//! to them. A host's own networks and containers get only the checks that do not depend on the host.

use std::error::Error;
use std::io::{self, BufRead, Read, Write};

use shoal_api::types::{ContainerCreateRequest, decode};
use shoal_api::{LegacyDefaults, fields};
use shoal_proto::model::{ControlReply, ControlRequest, LogConfig, SecretOrConfigKind};
use shoal_sim::stack_sim::TrialSwarm;
use shoal_syntax::label::STOPPED;
use shoal_worker::config::ContainerSettings;

use crate::convert::{self, CreateContext};
use crate::host::HostFacts;
use crate::limits::SIMULATION_BYTES_MAX;

/// Answers requests until the input ends.
///
/// # Errors
/// Fails if reading or writing does.
pub fn run() -> io::Result<()> {
    let mut swarm = TrialSwarm::new(HostFacts::gather().description(&[])).map_err(io::Error::other)?;
    let mut line = String::new();
    while io::stdin().lock().take(SIMULATION_BYTES_MAX).read_line(&mut line)? > 0 {
        let (kind, request) = line.split_once(' ').unwrap_or_default();
        let answer = admit(&mut swarm, kind, request.as_bytes()).map_err(|error| shoal_fs::chain(&*error));
        writeln!(io::stdout(), "{}", serde_json::to_string(&answer)?)?;
        line.clear();
    }
    Ok(())
}

/// Checks one object, and adds it to the simulated swarm if it is a swarm object. Returns the ID of a secret or a
/// config, by which later services refer to it, and an empty string for other objects.
fn admit(swarm: &mut TrialSwarm, kind: &str, request: &[u8]) -> Result<String, Box<dyn Error>> {
    let create_request = |kind, spec| ControlRequest::CreateSecretOrConfig {
        kind,
        spec: Box::new(spec),
    };
    let request = match kind {
        "container" => return check_container(request).map(|()| String::new()),
        "local-network" => {
            convert::local_network_spec(decode(request)?)?.validate()?;
            return Ok(String::new());
        }
        "network" => ControlRequest::CreateNetwork {
            spec: Box::new(convert::network_spec(decode(request)?)?),
        },
        "secret" => create_request(SecretOrConfigKind::Secret, convert::secret_spec(decode(request)?)?),
        "config" => create_request(SecretOrConfigKind::Config, convert::config_spec(decode(request)?)?),
        "service" => return check_service(swarm, request).map(|()| String::new()),
        other => return Err(format!("unknown kind of object {other:?}").into()),
    };
    let ControlReply::SecretOrConfigCreated { id } = swarm.request(&request)? else {
        return Ok(String::new());
    };
    Ok(id.to_string())
}

fn check_service(swarm: &mut TrialSwarm, document: &[u8]) -> Result<(), Box<dyn Error>> {
    let (mut spec, invalid) = convert::service_spec_lenient(decode(document)?);
    // The service is created stopped, because simulating its tasks would only cost time.
    spec.labels.insert(STOPPED.to_owned(), "true".to_owned());
    let mut problems: Vec<String> = invalid.iter().map(ToString::to_string).collect();
    if let Err(refusal) = swarm.request(&ControlRequest::CreateService { spec: Box::new(spec) }) {
        problems.push(refusal);
    }
    fail_if_any(&problems)
}

fn check_container(document: &[u8]) -> Result<(), Box<dyn Error>> {
    let mut problems = fields::refusals(fields::CONTAINER_CREATE, &serde_json::from_slice(document)?);
    let mut request: ContainerCreateRequest = decode(document)?;
    let context = CreateContext {
        image: &shoal_image::ContainerConfig::default(),
        settings: &ContainerSettings::default(),
        legacy: LegacyDefaults::default(),
        cgroup_version: 2,
    };
    let normalized = convert::normalize_networking(&mut request);
    match normalized.and_then(|()| convert::standalone_spec(String::new(), request, context)) {
        Ok((spec, _)) => {
            if let Some(driver) = &spec.log_driver
                && let Err(errors) = LogConfig::parse(driver)
            {
                problems.extend(errors);
            }
        }
        Err(error) => problems.push(error.to_string()),
    }
    fail_if_any(&problems)
}

fn fail_if_any(problems: &[String]) -> Result<(), Box<dyn Error>> {
    if problems.is_empty() {
        Ok(())
    } else {
        Err(problems.join("; ").into())
    }
}
