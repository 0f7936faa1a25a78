//! `ls` and `inspect` of secrets and configs.

use std::fmt::{self, Write};

use clap::Args;
use serde_json::Value;
use shoal_api::types::{Config, Secret};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::human;
use shoal_console::order::natural;
use shoal_console::streams::{print, print_formatted};
use time::OffsetDateTime;

use super::kind::Kind;
use crate::flags::ListFlags;
use crate::output::{Inspection, Listing, Row, decode_for_display};

#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Print the information in a human friendly format
    #[arg(long)]
    pretty: bool,
    /// Names or IDs
    #[arg(required = true, value_name = "NAME|ID")]
    names: Vec<String>,
}

pub(super) async fn list(kind: Kind, flags: ListFlags, client: &Client) -> Result<u8, Error> {
    let action = kind.choose("list the secrets", "list the configs");
    // A list shows no content, so `Secret` can decode both kinds.
    let all: Vec<Secret> = client
        .get(kind.path(), action)
        .filters(&flags.filters())
        .fetch()
        .await?;
    print_formatted(&listing(kind, all, OffsetDateTime::now_utc()).render(&flags.style())?)?;
    Ok(EXIT_SUCCESS)
}

fn listing(kind: Kind, mut all: Vec<Secret>, now: OffsetDateTime) -> Listing {
    all.sort_by(|left, right| natural(&left.spec.name, &right.spec.name));
    let ago = |instant: OffsetDateTime| format!("{} ago", human::duration((now - instant).whole_seconds()));
    let row = |object: &Secret| {
        let labels: Vec<String> = object
            .spec
            .labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        Row::default()
            .with("ID", &object.id)
            .with("Name", &object.spec.name)
            .with("Driver", object.spec.driver.as_ref().map_or("", |driver| &driver.name))
            .with("CreatedAt", ago(object.created_at.0))
            .with("UpdatedAt", ago(object.updated_at.0))
            .with("Labels", labels.join(","))
    };
    let mut table = vec![
        ("ID", "ID"),
        ("Name", "NAME"),
        ("CreatedAt", "CREATED"),
        ("UpdatedAt", "UPDATED"),
    ];
    if kind == Kind::Secret {
        table.insert(2, ("Driver", "DRIVER"));
    }
    Listing {
        table,
        extra_columns: vec![("Labels", "LABELS")],
        identifier: "ID",
        rows: all.iter().map(row).collect(),
    }
}

pub(super) async fn inspect(kind: Kind, args: InspectArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let action = kind.choose("inspect the secret", "inspect the config");
    let fetch = async |name: &str| {
        client
            .get(format!("{}/{name}", kind.path()), action)
            .fetch::<Value>()
            .await
    };
    let (found, failures) = try_each(&args.names, fetch).await;
    if args.pretty {
        for object in found {
            let object: Config = decode_for_display(object, action)?;
            print(&pretty(kind, &object))?;
        }
    } else {
        let text = match kind {
            Kind::Secret => inspection.render_as::<Secret>(&found)?,
            Kind::Config => inspection.render_as::<Config>(&found)?,
        };
        print_formatted(&text)?;
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

fn pretty(kind: Kind, object: &Config) -> String {
    let mut text = String::new();
    // Writing into a string cannot fail.
    let _infallible = write_pretty(&mut text, kind, object);
    text
}

fn write_pretty(out: &mut String, kind: Kind, object: &Config) -> fmt::Result {
    writeln!(out, "ID:\t\t\t{}\nName:\t\t\t{}", object.id, object.spec.name)?;
    if !object.spec.labels.is_empty() {
        writeln!(out, "Labels:")?;
        object
            .spec
            .labels
            .iter()
            .try_for_each(|(key, value)| writeln!(out, " - {key}={value}"))?;
    }
    let created = human::timestamp(object.created_at.0);
    let updated = human::timestamp(object.updated_at.0);
    writeln!(out, "Created at:\t\t{created}\nUpdated at:\t\t{updated}")?;
    if kind == Kind::Config {
        writeln!(out, "Data:\n{}", String::from_utf8_lossy(&object.spec.data.0))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Style;

    fn secrets() -> Vec<Secret> {
        let secret = |id: &str, name: &str| {
            let mut secret = Secret {
                id: id.into(),
                ..Secret::default()
            };
            secret.spec.name = name.into();
            secret.created_at.0 = OffsetDateTime::UNIX_EPOCH;
            secret.updated_at.0 = OffsetDateTime::UNIX_EPOCH + time::Duration::seconds(60);
            secret
        };
        vec![
            secret("bbbbbbbbbbbbbbbbbbbbbbbbb", "key10"),
            secret("aaaaaaaaaaaaaaaaaaaaaaaaa", "key2"),
        ]
    }

    #[test]
    fn the_tables_have_dockers_layout() {
        let now = OffsetDateTime::UNIX_EPOCH + time::Duration::seconds(180);
        let render = |kind| listing(kind, secrets(), now).render(&Style::Table).unwrap();
        insta::assert_snapshot!(render(Kind::Secret), @r"
        ID                          NAME      DRIVER    CREATED         UPDATED
        aaaaaaaaaaaaaaaaaaaaaaaaa   key2                3 minutes ago   2 minutes ago
        bbbbbbbbbbbbbbbbbbbbbbbbb   key10               3 minutes ago   2 minutes ago
        ");
        insta::assert_snapshot!(render(Kind::Config), @r"
        ID                          NAME      CREATED         UPDATED
        aaaaaaaaaaaaaaaaaaaaaaaaa   key2      3 minutes ago   2 minutes ago
        bbbbbbbbbbbbbbbbbbbbbbbbb   key10     3 minutes ago   2 minutes ago
        ");
    }

    #[test]
    fn config_is_shown_with_its_content() {
        let mut config = Config {
            id: "c".into(),
            ..Config::default()
        };
        config.spec.name = "web.conf".into();
        config.spec.data = b"port 80".to_vec().into();
        config.spec.labels.insert("a".into(), "b".into());
        let text = pretty(Kind::Config, &config);
        assert!(
            text.starts_with("ID:\t\t\tc\nName:\t\t\tweb.conf\nLabels:\n - a=b\nCreated at:"),
            "{text}"
        );
        assert!(text.ends_with("Data:\nport 80\n"), "{text}");
        assert!(!pretty(Kind::Secret, &config).contains("port 80"));
    }
}
