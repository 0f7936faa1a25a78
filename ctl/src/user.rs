//! `shoal user` and `shoal whoami`: manage the swarm's users, their roles and their credentials.

mod context;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use shoal_api::types::User;
use shoal_client::Client;
use shoal_client::limits::CLIENT_FILE_BYTES_MAX;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::escape;
use shoal_console::input::read_text;
use shoal_console::streams::{note, print_line};
use shoal_syntax::access::{OidcTrust, Rights, UserRole, WHOLE_SWARM};

use self::context::ContextFlags;
use crate::output::listing::Column;
use crate::output::{ListFormat, Listing, Row};

#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Create a user, and write a Docker context for it
    Create {
        name: String,
        #[command(flatten)]
        rights: RightFlags,
        #[command(flatten)]
        context: ContextFlags,
        #[command(flatten)]
        oidc: OidcFlags,
    },
    /// Set a user's role for stacks or for the whole swarm
    Grant {
        name: String,
        #[command(flatten)]
        rights: RightFlags,
    },
    /// List users
    #[command(visible_alias = "list")]
    Ls(ListFormat),
    /// Write a new context for a user, and revoke its earlier certificates
    Renew {
        name: String,
        #[command(flatten)]
        context: ContextFlags,
    },
    /// Take roles from a user
    #[command(group(ArgGroup::new("what").required(true).multiple(true).args(["stack", "swarm", "build"])))]
    Revoke {
        name: String,
        /// The role for this stack
        #[arg(long, value_name = "list", value_delimiter = ',')]
        stack: Vec<String>,
        /// The role for the whole swarm
        #[arg(long)]
        swarm: bool,
        /// The right to build
        #[arg(long)]
        build: bool,
    },
    /// Remove users, and close their connections
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct RightFlags {
    /// The role ("viewer", "operator", "deployer", "admin")
    #[arg(long, value_name = "string", required_unless_present = "build")]
    role: Option<UserRole>,
    /// The stacks for which the role counts (default: the whole swarm)
    #[arg(long, value_name = "list", value_delimiter = ',', requires = "role")]
    stack: Vec<String>,
    /// Also allow builds, which can read and replace the images of every stack
    #[arg(long)]
    build: bool,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Sign-in with OIDC tokens instead of a stored key")]
pub(crate) struct OidcFlags {
    /// The URL of the tokens' issuer
    #[arg(long = "oidc-issuer", value_name = "url", conflicts_with = "expiry")]
    issuer: Option<String>,
    /// A claim that a token must have, as NAME=VALUE
    #[arg(long = "oidc-claim", value_name = "list", requires = "issuer")]
    claims: Vec<String>,
    /// The audience that a token must have (default "shoal")
    #[arg(long = "oidc-audience", value_name = "string", requires = "issuer")]
    audience: Option<String>,
    /// PEM file with the CA of an issuer that the system does not trust
    #[arg(long = "oidc-ca", value_name = "file", requires = "issuer")]
    ca: Option<PathBuf>,
}

impl RightFlags {
    fn into_rights(self) -> Rights {
        let scopes = if self.stack.is_empty() {
            vec![WHOLE_SWARM.to_owned()]
        } else {
            self.stack
        };
        // With only `--build`, there is no role to grant.
        let roles = match self.role {
            Some(role) => scopes.into_iter().map(|scope| (scope, role)).collect(),
            None => BTreeMap::new(),
        };
        Rights {
            roles,
            build: self.build,
        }
    }
}

impl OidcFlags {
    fn into_trust(self) -> Result<Option<OidcTrust>, Error> {
        let Some(issuer) = self.issuer else { return Ok(None) };
        let mut claims = BTreeMap::new();
        for text in &self.claims {
            let invalid = || {
                Error::usage(
                    format!("invalid claim {text:?}"),
                    "write NAME=VALUE, and give each name once",
                )
            };
            let (name, value) = text.split_once('=').ok_or_else(invalid)?;
            if claims.contains_key(name) {
                return Err(invalid());
            }
            claims.insert(name.to_owned(), value.to_owned());
        }
        let roots = match &self.ca {
            Some(path) => read_text(path, CLIENT_FILE_BYTES_MAX)?,
            None => String::new(),
        };
        Ok(Some(OidcTrust {
            issuer,
            audience: self.audience.unwrap_or_else(|| "shoal".to_owned()),
            claims,
            roots,
        }))
    }
}

impl UserCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        self.perform(client)
            .await
            .map(|()| EXIT_SUCCESS)
            .map_err(Error::or_unsupported)
    }

    async fn perform(self, client: &Client) -> Result<(), Error> {
        match self {
            Self::Create {
                name,
                rights,
                context,
                oidc,
            } => {
                let user = User {
                    name,
                    rights: rights.into_rights(),
                    oidc: oidc.into_trust()?,
                    expires: None,
                };
                context
                    .save(&user.name, client.post("/shoal/users", "create the user").json(&user))
                    .await
            }
            Self::Renew { name, context } => {
                let call = client.post(format!("/shoal/users/{name}/renew"), "renew the certificate");
                context.save(&name, call).await
            }
            Self::Grant { name, rights } => {
                client
                    .post(format!("/shoal/users/{name}/grant"), "grant the role")
                    .json(&rights.into_rights())
                    .done()
                    .await?;
                print_line(&name)
            }
            Self::Revoke {
                name,
                stack,
                swarm,
                build,
            } => {
                let mut call = client
                    .post(format!("/shoal/users/{name}/revoke"), "revoke the role")
                    .query_if("build", build.then_some("1"))
                    .query_if("scope", swarm.then_some(WHOLE_SWARM));
                for stack_name in &stack {
                    call = call.query("scope", stack_name);
                }
                call.done().await?;
                print_line(&name)
            }
            Self::Ls(format) => {
                let users: Vec<User> = client.get("/shoal/users", "list the users").fetch().await?;
                format.print(&listing(&users, &LIST_COLUMNS))?;
                for [problem, fix] in users.iter().filter_map(|user| user.oidc.as_ref()?.warning(&user.name)) {
                    note(&escape::line(&format!("WARNING: {problem}: {fix}")));
                }
                Ok(())
            }
            Self::Rm { names } => {
                let mut errors = Vec::new();
                for name in names {
                    let call = client.delete(format!("/shoal/users/{name}"), "remove the user");
                    let removed = call.done().await;
                    if let Err(error) = removed.and_then(|()| print_line(&name)) {
                        errors.push(error);
                    }
                }
                Error::all(errors)
            }
        }
    }
}

pub(crate) async fn whoami(format: ListFormat, client: &Client) -> Result<u8, Error> {
    let user = client
        .get("/shoal/whoami", "identify the user")
        .fetch()
        .await
        .map_err(Error::or_unsupported)?;
    format.print(&listing(&[user], &WHOAMI_COLUMNS)).map(|()| EXIT_SUCCESS)
}

const LIST_COLUMNS: [Column; 3] = [("Name", "NAME"), ("Roles", "ROLES"), ("SignIn", "SIGN-IN")];
const WHOAMI_COLUMNS: [Column; 2] = [("Name", "NAME"), ("Roles", "ROLES")];

fn listing(users: &[User], columns: &[Column]) -> Listing {
    let row = |user: &User| {
        Row::default()
            .with("Name", &user.name)
            .with("Roles", roles_text(&user.rights))
            .with("SignIn", sign_in_text(user))
    };
    Listing {
        table: columns.to_vec(),
        extra_columns: Vec::new(),
        identifier: "Name",
        rows: users.iter().map(row).collect(),
    }
}

/// Formats rights as `viewer, deployer of shop, build`.
fn roles_text(rights: &Rights) -> String {
    let mut roles = Vec::new();
    for (scope, role) in &rights.roles {
        if scope == WHOLE_SWARM {
            roles.push(role.to_string());
        } else {
            roles.push(format!("{role} of {scope}"));
        }
    }
    if rights.build {
        roles.push("build".to_owned());
    }
    roles.join(", ")
}

/// Describes the OIDC tokens that the user signs in with, or else the user's certificate.
fn sign_in_text(user: &User) -> String {
    if let Some(trust) = &user.oidc {
        let claims: String = trust
            .claims
            .iter()
            .map(|(name, value)| format!(" {name}={value}"))
            .collect();
        return format!("{}{claims}", trust.issuer);
    }
    match user.expires {
        Some(expires) => format!("certificate until {}", expires.0.date()),
        None => String::new(),
    }
}
