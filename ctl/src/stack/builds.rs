//! Builds a stack's images on the manager, in the order in which they need each other.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_api::types::ImageInspect;
use shoal_client::Client;
use shoal_client::images::with_tag;
use shoal_client::limits::FAILURE_LOG_LINES;
use shoal_compose::{Build, Stack, service_name};
use shoal_console::error::Error;
use shoal_console::input;
use shoal_console::screen::{Line, Screen};
use shoal_console::streams::{is_terminal, note, print_line};

use super::images::{Pin, Pins, image};
use super::request::{read_data, with_values};
use crate::image::build_for_stack;
use crate::limits::SPEC_BYTES_MAX;

/// One build, for all the services that describe it in the same way.
struct Job {
    build: Build,
    names: Vec<String>,
    /// The images that it may use.
    inputs: BTreeSet<String>,
}

/// Builds the images on the manager. A dry run only names them.
pub(super) async fn build(client: &Client, stack: &Stack, is_dry_run: bool, quiet: bool) -> Result<Pins, Error> {
    let mut jobs = jobs(stack)?;
    let mut pins = Pins::new();
    if is_dry_run {
        for Job { build, names, .. } in jobs {
            print_line(&format!(
                "Would build {} from {}; a changed image also updates its services",
                names.join(", "),
                build.context
            ))?;
            pins.extend(names.into_iter().map(|image| (image.clone(), Pin::unbuilt(image))));
        }
        return Ok(pins);
    }
    let screen = RefCell::new(Screen::new(quiet));
    while !jobs.is_empty() {
        let unbuilt: Vec<String> = jobs.iter().flat_map(|job| job.names.clone()).collect();
        let is_due = |job: &mut Job| {
            unbuilt
                .iter()
                .all(|name| job.names.contains(name) || !job.inputs.contains(name))
        };
        let due: Vec<Job> = jobs.extract_if(.., is_due).collect();
        if due.is_empty() {
            return Err(Error::usage(
                format!("the builds of {} use each other's images", unbuilt.join(", ")),
                "remove one of these references",
            ));
        }
        let mut builds = stream::iter(&due)
            .map(|job| run(client, stack, job, &screen, quiet))
            .buffer_unordered(super::parallel::builds_max());
        while let Some(built) = builds.try_next().await? {
            pins.extend(built);
        }
    }
    screen.borrow_mut().close();
    Ok(pins)
}

fn jobs(stack: &Stack) -> Result<Vec<Job>, Error> {
    let mut jobs: Vec<Job> = Vec::new();
    for service in &stack.services {
        let Some(mut build) = service.build.clone() else {
            continue;
        };
        build.args = with_values(&build.args, &stack.variables);
        for entry in &mut build.additional_contexts {
            if let Some((key, other)) = entry.split_once("=service:") {
                let found = stack
                    .services
                    .iter()
                    .find(|it| it.spec.name == service_name(&stack.name, other));
                let missing = || {
                    Error::usage(
                        format!("the build context {entry} names no active service"),
                        "correct the name",
                    )
                };
                *entry = format!("{key}=docker-image://{}", image(&found.ok_or_else(missing)?.spec));
            }
        }
        let mut names = vec![with_tag(image(&service.spec))];
        names.extend(build.tags.drain(..).map(|tag| with_tag(&tag)));
        if jobs
            .iter()
            .any(|job| job.build != build && job.names.contains(&names[0]))
        {
            return Err(Error::usage(
                format!("two services build {} in different ways", names[0]),
                "give each its own image name",
            ));
        }
        match jobs.iter_mut().find(|job| job.build == build) {
            Some(same) => {
                names.retain(|name| !same.names.contains(name));
                same.names.extend(names);
            }
            None => jobs.push(Job {
                inputs: inputs(&build)?,
                build,
                names,
            }),
        }
    }
    Ok(jobs)
}

fn inputs(build: &Build) -> Result<BTreeSet<String>, Error> {
    let mut dockerfile = build.dockerfile_inline.clone().unwrap_or_default();
    let context = Path::new(&build.context);
    if dockerfile.is_empty() && context.is_absolute() {
        let default = if context.join("dockerfile").exists() {
            "dockerfile"
        } else {
            "Dockerfile"
        };
        let path = build
            .dockerfile
            .as_ref()
            .map_or_else(|| context.join(default), PathBuf::from);
        dockerfile = shoal_syntax::text::decode_lossy(&input::read(&path, SPEC_BYTES_MAX)?);
    }
    let words: Vec<&str> = dockerfile
        .split(|it: char| it.is_whitespace() || it == '=' || it == ',')
        .filter(|word| !word.is_empty())
        .collect();
    let named = words
        .windows(2)
        .filter(|pair| pair[0].trim_start_matches('-').eq_ignore_ascii_case("from"))
        .map(|pair| pair[1]);
    let given = build
        .args
        .iter()
        .chain(&build.additional_contexts)
        .filter_map(|entry| Some(entry.split_once('=')?.1.trim_start_matches("docker-image://")));
    Ok(named.chain(given).map(with_tag).collect())
}

async fn run(client: &Client, stack: &Stack, job: &Job, screen: &RefCell<Screen>, quiet: bool) -> Result<Pins, Error> {
    let secrets = job
        .build
        .secrets
        .iter()
        .map(|(id, source)| Ok((id.clone(), read_data(id, source, &stack.variables)?)));
    let secrets = secrets.collect::<Result<_, Error>>()?;
    let title = format!("build {}", job.names[0].trim_end_matches(":latest"));
    let mut tail = VecDeque::new();
    let mut show = |line: &str| {
        tail.push_back(line.to_owned());
        if tail.len() > FAILURE_LOG_LINES {
            tail.pop_front();
        }
        screen.borrow_mut().show(&Line::new(&title, line))
    };
    let built = build_for_stack(client, &job.build, &job.names, secrets, &mut show).await;
    if built.is_err() && (quiet || is_terminal() || Screen::is_silenced()) {
        screen.borrow_mut().close();
        tail.iter().for_each(|line| note(&format!("{title}: {line}")));
    }
    let id = built?;
    let found: ImageInspect = client
        .get(format!("/images/{id}/json"), "inspect the image")
        .fetch()
        .await?;
    Ok(job
        .names
        .iter()
        .map(|name| (name.clone(), Pin::local(name, &id, &found)))
        .collect())
}
