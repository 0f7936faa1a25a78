//! Applies the flag `--docker` of `context create` and `context update`.

use std::path::Path;

use serde_json::json;
use shoal_client::context_store::StoredContext;
use shoal_client::host::DaemonAddress;
use shoal_client::limits::CLIENT_FILE_BYTES_MAX;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_console::streams::note;

/// Replaces the context's endpoint and TLS files. Each of the `options` is `KEY=VALUE`.
pub(super) fn apply(options: &[String], context: &mut StoredContext) -> Result<(), Error> {
    let mut host = None;
    let mut skips_verification = false;
    context.tls.clear();
    for option in options {
        let invalid = |hint: String| Error::usage(format!("invalid option {option:?} in --docker"), hint);
        match option.split_once('=') {
            Some(("host", address)) => {
                DaemonAddress::parse(address).map_err(|error| invalid(error.to_string()))?;
                host = Some(address);
            }
            Some((kind @ ("ca" | "cert" | "key"), path)) => {
                let text = input::read_text(Path::new(path), CLIENT_FILE_BYTES_MAX)?;
                context.tls.insert(format!("{kind}.pem"), text);
            }
            Some(("skip-tls-verify", value)) => {
                let parsed = shoal_syntax::boolean::parse(value);
                skips_verification = parsed.ok_or_else(|| invalid("write true or false".to_owned()))?;
            }
            Some(_) | None => return Err(invalid("use host=, ca=, cert=, key= or skip-tls-verify=".to_owned())),
        }
    }
    let Some(host) = host else {
        return Err(Error::usage(
            "--docker has no address",
            "add host=ADDRESS, such as host=ssh://admin@host1",
        ));
    };
    let metadata = &context.meta["Metadata"];
    if metadata["ShoalSwarm"].is_string() && metadata["ShoalManagers"][0] != host {
        note(
            "WARNING: the context now names this one host, whichever swarm it is in; `shoal context connect` makes one \
             that follows a swarm",
        );
    }
    context.meta["Endpoints"]["docker"] = json!({"Host": host, "SkipTLSVerify": skips_verification});
    Ok(())
}
