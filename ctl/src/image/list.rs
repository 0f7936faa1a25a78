//! `shoal image ls`.

use clap::Args;
use shoal_api::types::ImageSummary;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::streams::print_formatted;
use time::OffsetDateTime;

use crate::flags::ListFlags;
use crate::output::reference::familiar;
use crate::output::{Listing, Row};

#[derive(Args, Debug)]
pub(crate) struct ImageListArgs {
    /// Show all images (default hides intermediate images)
    #[arg(short, long)]
    all: bool,
    /// Show digests
    #[arg(long)]
    digests: bool,
    #[command(flatten)]
    list: ListFlags,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only show images with this name
    #[arg(value_name = "REPOSITORY[:TAG]")]
    reference: Option<String>,
}

pub(crate) async fn list(args: ImageListArgs, client: &Client) -> Result<u8, Error> {
    let mut filters = args.list.filters();
    if let Some(reference) = &args.reference {
        filters
            .entry("reference".to_owned())
            .or_default()
            .insert(reference.clone(), true);
    }
    let mut call = client.get("/images/json", "list the images").filters(&filters);
    if args.all {
        call = call.query("all", "1");
    }
    let images: Vec<ImageSummary> = call.fetch().await?;
    let listing = listing(&images, &args, OffsetDateTime::now_utc());
    print_formatted(&listing.render(&args.list.style())?)?;
    Ok(EXIT_SUCCESS)
}

fn listing(images: &[ImageSummary], args: &ImageListArgs, now: OffsetDateTime) -> Listing {
    let mut table = vec![("Repository", "REPOSITORY"), ("Tag", "TAG")];
    let mut extra_columns = vec![("CreatedAt", "CREATED AT")];
    let columns = if args.digests { &mut table } else { &mut extra_columns };
    columns.push(("Digest", "DIGEST"));
    table.extend([("ID", "IMAGE ID"), ("CreatedSince", "CREATED"), ("Size", "SIZE")]);
    let rows = images
        .iter()
        .flat_map(|image| rows(image, args.no_trunc, now))
        .collect();
    Listing {
        table,
        extra_columns,
        identifier: "ID",
        rows,
    }
}

/// Returns one row per tag of an image, or a single row if it is untagged.
fn rows(image: &ImageSummary, no_trunc: bool, now: OffsetDateTime) -> Vec<Row> {
    let id = if no_trunc {
        &image.id
    } else {
        human::short_id(&image.id)
    };
    let row = |repository: &str, tag: &str, digest: &str| {
        Row::default()
            .with("Repository", familiar(repository))
            .with("Tag", tag)
            .with("Digest", digest)
            .with("ID", id)
            .with("CreatedSince", format!("{} ago", human::age_unix(image.created, now)))
            .with("CreatedAt", human::timestamp_unix(image.created))
            .with("Size", human::size(image.size, 3))
    };
    let mut rows = Vec::new();
    for reference in &image.repo_tags {
        if let Some((repository, tag)) = reference.rsplit_once(':') {
            rows.push(row(repository, tag, digest_in(image, repository)));
        }
    }
    if rows.is_empty() {
        let first = image
            .repo_digests
            .first()
            .and_then(|reference| reference.split_once('@'));
        let (repository, digest) = first.unwrap_or((NONE, NONE));
        rows.push(row(repository, NONE, digest));
    }
    rows
}

/// Returns the digest that the image has in a repository, or [`NONE`].
fn digest_in<'a>(image: &'a ImageSummary, repository: &str) -> &'a str {
    let mut digests = image
        .repo_digests
        .iter()
        .filter_map(|reference| reference.split_once('@'));
    digests
        .find(|(name, _)| *name == repository)
        .map_or(NONE, |(_, digest)| digest)
}

/// The placeholder for a missing repository, tag or digest.
const NONE: &str = "<none>";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Style;

    #[test]
    fn the_table_has_dockers_layout() {
        let image = |id: &str, tags: &[&str]| ImageSummary {
            id: format!("sha256:{id}"),
            repo_tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            created: 1_000,
            size: 7_800_000,
            ..ImageSummary::default()
        };
        let args = ImageListArgs {
            all: false,
            digests: false,
            list: ListFlags::default(),
            no_trunc: false,
            reference: None,
        };
        let now = OffsetDateTime::from_unix_timestamp(1_000 + 3 * 86_400).unwrap();
        let images = [
            image("0123456789abcdef", &["alpine:latest", "reg:5000/web:1"]),
            image("ffff", &[]),
        ];
        insta::assert_snapshot!(listing(&images, &args, now).render(&Style::Table).unwrap(), @r"
        REPOSITORY     TAG       IMAGE ID       CREATED      SIZE
        alpine         latest    0123456789ab   3 days ago   7.8MB
        reg:5000/web   1         0123456789ab   3 days ago   7.8MB
        <none>         <none>    ffff           3 days ago   7.8MB
        ");
    }
}
