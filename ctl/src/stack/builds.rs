//! Builds a stack's images on the manager, in the order in which they need each other.
//!
//! Services with the same `build` key share one job. The jobs run in rounds: each round has those that use no image
//! which another job has yet to build. The result is a [`Pin`] for each image name, which identifies the built image.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use shoal_api::types::ImageInspect;
use shoal_client::Client;
use shoal_client::images::with_tag;
use shoal_client::limits::FAILURE_LOG_LINES;
use shoal_compose::{Build, Stack, expand, service_name};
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
    /// The names and tags of the image. The first is that of the first service.
    names: Vec<String>,
    /// The images that the build may use.
    inputs: BTreeSet<String>,
}

impl Job {
    /// Returns whether the job may use one of the `unbuilt` images, other than its own.
    fn waits_for(&self, unbuilt: &[String]) -> bool {
        unbuilt
            .iter()
            .any(|name| self.inputs.contains(name) && !self.names.contains(name))
    }
}

/// Builds the images on the manager, and returns their pins. A dry run only names them.
pub(super) async fn build(client: &Client, stack: &Stack, is_dry_run: bool, quiet: bool) -> Result<Pins, Error> {
    let mut jobs = jobs(stack)?;
    if is_dry_run {
        return announce(jobs);
    }
    let mut pins = Pins::new();
    let screen = RefCell::new(Screen::new(quiet));
    while !jobs.is_empty() {
        let unbuilt: Vec<String> = jobs.iter().flat_map(|job| job.names.clone()).collect();
        let due: Vec<Job> = jobs.extract_if(.., |job| !job.waits_for(&unbuilt)).collect();
        if due.is_empty() {
            return Err(Error::usage(
                format!("the builds of {} use each other's images", unbuilt.join(", ")),
                "remove one of these references",
            ));
        }
        let mut builds = stream::iter(&due)
            .map(|job| run(client, stack, job, &job.names, &screen, quiet))
            .buffer_unordered(super::parallel::builds_max());
        while let Some(built) = builds.try_next().await? {
            pins.extend(built);
        }
    }
    screen.borrow_mut().close();
    Ok(pins)
}

/// Builds the image of one service without output, and leaves the manager's image of that name as it is.
pub(super) async fn build_untagged(client: &Client, stack: &Stack, service: &str) -> Result<Pins, Error> {
    let mut stack = stack.clone();
    for other in stack.services.iter_mut().filter(|other| other.spec.name != service) {
        other.build = None;
    }
    let screen = RefCell::new(Screen::Quiet);
    let mut pins = Pins::new();
    let no_tags: &[String] = &[];
    let quiet = true;
    for job in jobs(&stack)? {
        pins.extend(run(client, &stack, &job, no_tags, &screen, quiet).await?);
    }
    Ok(pins)
}

/// Prints what a dry run would build, and returns placeholders for the images.
fn announce(jobs: Vec<Job>) -> Result<Pins, Error> {
    let mut pins = Pins::new();
    for Job { build, names, .. } in jobs {
        print_line(&format!(
            "Would build {} from {}; a changed image also updates its services",
            names.join(", "),
            build.context
        ))?;
        for name in names {
            pins.insert(name.clone(), Pin::unbuilt(name));
        }
    }
    Ok(pins)
}

/// Returns one job for each distinct build of the stack's services.
fn jobs(stack: &Stack) -> Result<Vec<Job>, Error> {
    let mut jobs: Vec<Job> = Vec::new();
    for service in &stack.services {
        let Some(mut build) = service.build.clone() else {
            continue;
        };
        build.args = with_values(&build.args, &stack.variables);
        resolve_service_contexts(&mut build, stack)?;
        let name = with_tag(image(&service.spec));
        // The tags are not part of the build, so that builds which differ only in them are equal.
        let tags = std::mem::take(&mut build.tags);
        let is_built_differently = jobs.iter().any(|job| job.build != build && job.names.contains(&name));
        if is_built_differently {
            return Err(Error::usage(
                format!("two services build {name} in different ways"),
                "give each its own image name",
            ));
        }
        let mut names = vec![name];
        names.extend(tags.iter().map(|tag| with_tag(tag)));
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

/// Replaces each additional context `NAME=service:KEY` with the image of that service.
fn resolve_service_contexts(build: &mut Build, stack: &Stack) -> Result<(), Error> {
    for entry in &mut build.additional_contexts {
        let Some((context_name, key)) = entry.split_once("=service:") else {
            continue;
        };
        let wanted = service_name(&stack.name, key);
        let Some(service) = stack.services.iter().find(|service| service.spec.name == wanted) else {
            return Err(Error::usage(
                format!("the build context {entry} names no active service"),
                "correct the name",
            ));
        };
        *entry = format!("{context_name}=docker-image://{}", image(&service.spec));
    }
    Ok(())
}

/// Returns the names that may be images which a build uses: the word after each `FROM` or `--from` in its Dockerfile,
/// and the values of its arguments and contexts. The result only orders the builds, so it may have other words too.
fn inputs(build: &Build) -> Result<BTreeSet<String>, Error> {
    let mut images = images_after_from(&read_dockerfile(build)?, &build.args);
    for entry in build.args.iter().chain(&build.additional_contexts) {
        if let Some((_, value)) = entry.split_once('=') {
            images.insert(with_tag(value.trim_start_matches("docker-image://")));
        }
    }
    Ok(images)
}

/// Returns each word that follows `FROM`, `--from=` or a mount's `from=`, as an image name with a tag. Variables in it
/// get the values of the Dockerfile's global arguments.
fn images_after_from(dockerfile: &str, build_args: &[String]) -> BTreeSet<String> {
    let arguments = global_arguments(dockerfile, build_args);
    let mut words = Vec::new();
    for word in dockerfile.split_whitespace() {
        // A platform or a line continuation can stand between `FROM` and its image.
        let precedes_image = word.starts_with("--platform=") || word == "\\";
        if !precedes_image {
            words.extend(word.split(['=', ',']).filter(|part| !part.is_empty()));
        }
    }
    let mut images = BTreeSet::new();
    for (word, next_word) in words.iter().zip(words.iter().skip(1)) {
        if word.trim_start_matches('-').eq_ignore_ascii_case("from") {
            images.insert(with_tag(&substitute(next_word, &arguments)));
        }
    }
    images
}

/// Returns the values of the `ARG`s before the first `FROM`. The `build_args` override their defaults.
fn global_arguments(dockerfile: &str, build_args: &[String]) -> BTreeMap<String, String> {
    let given: BTreeMap<&str, &str> = build_args.iter().filter_map(|entry| entry.split_once('=')).collect();
    let mut arguments = BTreeMap::new();
    let lines = dockerfile.lines().filter(|line| !line.trim_start().starts_with('#'));
    // `ARG` is the only instruction that can precede `FROM`, so all other words there declare arguments.
    for word in lines.flat_map(str::split_whitespace) {
        if word.eq_ignore_ascii_case("from") {
            break;
        }
        let (name, default) = word.split_once('=').unwrap_or((word, ""));
        if let Some(&value) = given.get(name) {
            arguments.insert(name.to_owned(), value.to_owned());
        } else if !default.is_empty() {
            let value = substitute(default, &arguments);
            arguments.insert(name.to_owned(), value);
        }
    }
    arguments
}

/// Removes the quotes from a word of a Dockerfile, and replaces its variables. The common forms, such as `$NAME` and
/// `${NAME:-default}`, are the same as Compose's. A word with any other form is returned unchanged.
fn substitute(word: &str, arguments: &BTreeMap<String, String>) -> String {
    let mut value = Value::String(word.replace(['"', '\''], ""));
    let is_compose = true;
    match expand(&mut value, |name| arguments.get(name).cloned(), is_compose) {
        Ok(_unset) => value.as_str().unwrap_or(word).to_owned(),
        Err(_) => word.to_owned(),
    }
}

/// Returns the text of the build's Dockerfile. It is empty if the file is in a remote context.
fn read_dockerfile(build: &Build) -> Result<String, Error> {
    let inline = build.dockerfile_inline.clone().unwrap_or_default();
    let context = Path::new(&build.context);
    let is_remote = !context.is_absolute();
    if !inline.is_empty() || is_remote {
        return Ok(inline);
    }
    let path = match &build.dockerfile {
        Some(path) => PathBuf::from(path),
        None if context.join("dockerfile").exists() => context.join("dockerfile"),
        None => context.join("Dockerfile"),
    };
    Ok(shoal_syntax::text::decode_lossy(&input::read(&path, SPEC_BYTES_MAX)?))
}

/// Builds one image, gives it the `tags` on the manager, and returns a pin for each of the job's names. If the build
/// fails, it prints the last lines of the output, unless the user has seen them.
async fn run(
    client: &Client,
    stack: &Stack,
    job: &Job,
    tags: &[String],
    screen: &RefCell<Screen>,
    quiet: bool,
) -> Result<Pins, Error> {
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
    let built = build_for_stack(client, &job.build, tags, secrets, &mut show).await;
    // A terminal shows only the latest line, in place.
    let was_output_hidden = quiet || is_terminal() || Screen::is_silenced();
    if built.is_err() && was_output_hidden {
        screen.borrow_mut().close();
        for line in &tail {
            note(&format!("{title}: {line}"));
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_image_is_found_behind_a_platform_and_in_a_mount() {
        let dockerfile = "FROM --platform=$BUILDPLATFORM \\\n  base AS one\nRUN --mount=from=tools:1,target=/t true";
        let images = Vec::from_iter(images_after_from(dockerfile, &[]));
        assert_eq!(images, ["base:latest", "tools:1"]);
    }

    #[test]
    fn a_base_image_is_found_through_the_defaults_of_arguments() {
        let dockerfile = "ARG TAG=1\nARG BASE=\"base:${TAG}\"\n# ARG BASE=old\nFROM $BASE\nARG BASE=local";
        assert_eq!(Vec::from_iter(images_after_from(dockerfile, &[])), ["base:1"]);
        let overridden = images_after_from(dockerfile, &["TAG=2".to_owned()]);
        assert_eq!(Vec::from_iter(overridden), ["base:2"]);
    }
}
