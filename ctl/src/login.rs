//! `shoal login` and `shoal logout`. The daemon checks the credentials, and the client stores them.

use std::io;
use std::path::Path;

use clap::Args;
use shoal_api::types::{AuthConfig, AuthStatus, LoginRequest, UserCredentials};
use shoal_client::limits::CLIENT_FILE_BYTES_MAX;
use shoal_client::registry_auth::{for_registry, key_for_server};
use shoal_client::select::{IdentityFiles, Selection};
use shoal_client::{Client, ConfigDir, credential_store};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::input::{read_hidden, read_text};
use shoal_console::limits::KEY_BYTES_MAX;
use shoal_console::streams::{note, print_error_bytes, print_line};
use shoal_console::terminal::stdin_is_terminal;
use shoal_fs::{Durability, write_atomic};

#[derive(Args, Debug)]
pub(crate) struct LoginArgs {
    /// Password or access token
    #[arg(short, long, value_name = "string")]
    password: Option<String>,
    /// Take the password or access token from STDIN
    #[arg(long)]
    password_stdin: bool,
    /// Username
    #[arg(short, long, value_name = "string")]
    username: Option<String>,
    /// Exchange the OIDC token in SHOAL_OIDC_TOKEN or on STDIN for a 15-minute certificate of a swarm's user
    #[arg(long, requires = "username", conflicts_with_all = ["password", "server"])]
    pub(crate) oidc: bool,
    /// The registry (default Docker Hub)
    #[arg(value_name = "SERVER")]
    server: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct LogoutArgs {
    /// The registry (default Docker Hub)
    #[arg(value_name = "SERVER")]
    server: Option<String>,
}

pub(crate) async fn login(args: LoginArgs, client: &Client) -> Result<u8, Error> {
    let registry = key_for_server(args.server.as_deref().unwrap_or_default());
    if args.username.is_none() && args.password.is_none() && !args.password_stdin {
        let stored = for_registry(client, registry)?;
        if !stored.password.is_empty() || !stored.identity_token.is_empty() {
            note("Authenticating with existing credentials...");
            match authenticate(client, &stored).await {
                Ok(status) => return print_line(&status.status).map(|()| EXIT_SUCCESS),
                Err(Error::Api { status: 401, .. }) => note("Stored credentials invalid or expired"),
                Err(error) => return Err(error),
            }
        }
    }
    let (username, password) = username_and_password(&args)?;
    let mut credentials = AuthConfig {
        username,
        password,
        server_address: registry.to_owned(),
        ..AuthConfig::default()
    };
    let status = authenticate(client, &credentials).await?;
    if !status.identity_token.is_empty() {
        credentials.identity_token = status.identity_token;
        credentials.password.clear();
    }
    if let Some(path) = credential_store::save(&client.endpoint().config, &credentials)? {
        let path = path.display();
        note(&format!(
            "WARNING! Your credentials are stored unencrypted in '{path}'. Set credsStore there to use a helper."
        ));
    }
    print_line(&status.status).map(|()| EXIT_SUCCESS)
}

/// Exchanges an OIDC token for a certificate, and stores that where `shoal` and `docker` look for it.
pub(crate) async fn with_oidc(args: LoginArgs, selection: &Selection) -> Result<u8, Error> {
    let (endpoint, IdentityFiles { certificate, key }) = selection.anonymous_endpoint()?;
    let token = oidc_token(&args)?;
    if token.trim().is_empty() {
        return Err(Error::usage(
            "no token was given",
            "set SHOAL_OIDC_TOKEN, or pass it on STDIN",
        ));
    }
    // Only a key from an earlier OIDC login may be overwritten.
    let has_other_key = std::fs::read_to_string(&key).is_ok_and(|text| !text.starts_with(OIDC_MARKER));
    if has_other_key {
        return Err(Error::usage(
            format!("{} holds another key", key.display()),
            "select the context of the user with OIDC",
        ));
    }
    let request = LoginRequest {
        user: args.username.unwrap_or_default(),
        token,
    };
    let client = Client::connect(endpoint).await?;
    let issued: UserCredentials = client
        .post("/shoal/login", "log in")
        .json(&request)
        .fetch()
        .await
        .map_err(Error::or_unsupported)?;
    for (path, pem) in [(key, issued.key), (certificate, issued.certificate)] {
        write_atomic(
            &path.with_added_extension("partial"),
            &path,
            format!("{OIDC_MARKER}{pem}").as_bytes(),
            0o600,
            Durability::Synced,
        )
        .map_err(|source| Error::Local {
            action: format!("write {}", path.display()),
            source,
        })?;
    }
    print_line("Login Succeeded").map(|()| EXIT_SUCCESS)
}

/// Reads the token from the environment or from standard input. On a terminal, this returns an empty token instead of
/// waiting for one to be typed.
fn oidc_token(args: &LoginArgs) -> Result<String, Error> {
    if let Ok(token) = std::env::var("SHOAL_OIDC_TOKEN")
        && !args.password_stdin
    {
        return Ok(token);
    }
    if stdin_is_terminal() {
        return Ok(String::new());
    }
    read_text(Path::new("-"), CLIENT_FILE_BYTES_MAX)
}

/// The first line of the key and certificate files of an OIDC login. It tells the next login that it may replace them.
const OIDC_MARKER: &str = "Written by shoal login --oidc\n";

pub(crate) fn logout(args: &LogoutArgs, config: &ConfigDir) -> Result<u8, Error> {
    let registry = key_for_server(args.server.as_deref().unwrap_or_default());
    let text = if credential_store::erase(config, registry)? {
        "Removing login credentials for"
    } else {
        "Not logged in to"
    };
    print_line(&format!("{text} {registry}")).map(|()| EXIT_SUCCESS)
}

async fn authenticate(client: &Client, credentials: &AuthConfig) -> Result<AuthStatus, Error> {
    client.post("/auth", "log in").json(credentials).fetch().await
}

/// Reads the credentials from the flags, and prompts for any that are missing.
fn username_and_password(args: &LoginArgs) -> Result<(String, String), Error> {
    let invalid = |message| Err(Error::usage(message, "use --username NAME --password-stdin"));
    if args.password_stdin && args.password.is_some() {
        return invalid("conflicting options: cannot specify both --password and --password-stdin");
    }
    if args.password_stdin && args.username.is_none() {
        return invalid("Must provide --username with --password-stdin");
    }
    if args.password.is_some() {
        note("WARNING! Using --password via the CLI is insecure. Use --password-stdin.");
    }
    let password = if args.password_stdin {
        Some(read_text(Path::new("-"), KEY_BYTES_MAX)?)
    } else {
        args.password.clone()
    };
    let must_prompt = args.username.is_none() || password.is_none();
    if must_prompt && !stdin_is_terminal() {
        return invalid("Cannot perform an interactive login from a non TTY device");
    }
    let mut username = args.username.clone().unwrap_or_default();
    if args.username.is_none() {
        print_error_bytes(b"Username: ")?;
        io::stdin()
            .read_line(&mut username)
            .map_err(|source| Error::Input { source })?;
    }
    let password = match password {
        Some(password) => password,
        None => read_hidden("Password:")?,
    };
    match (username.trim(), password.trim_end_matches(['\r', '\n'])) {
        ("", _) => invalid("the username is empty"),
        (_, "") => invalid("the password is empty"),
        (username, password) => Ok((username.to_owned(), password.to_owned())),
    }
}
