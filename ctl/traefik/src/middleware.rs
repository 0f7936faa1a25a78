//! Turns the middlewares of one route into its options. A setting that is not known here is an error.

use shoal_syntax::label::{self, ROUTE_OPTION_PREFIX};

use crate::config::Config;
use crate::obstacle::Obstacle;
use crate::rule::Term;
use crate::settings::{Settings, check_known, is_true, list, section};

/// The settings of `headers` that set a response header, with the value for `true`. A later one replaces an earlier one.
const HEADERS: [(&str, &str, &str); 11] = [
    ("framedeny", "x-frame-options", "DENY"),
    ("customframeoptionsvalue", "x-frame-options", ""),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
    ("custombrowserxssvalue", "x-xss-protection", ""),
    ("contentsecuritypolicy", "content-security-policy", ""),
    (
        "contentsecuritypolicyreportonly",
        "content-security-policy-report-only",
        "",
    ),
    ("publickey", "public-key-pins", ""),
    ("referrerpolicy", "referrer-policy", ""),
    ("featurepolicy", "feature-policy", ""),
    ("permissionspolicy", "permissions-policy", ""),
];

/// The headers that Traefik's users set, and that the managers would refuse.
const FIXED: [&str; 5] = [
    "connection",
    "content-length",
    "keep-alive",
    "transfer-encoding",
    "upgrade",
];

pub(crate) struct Route {
    pub(crate) term: Term,
    pub(crate) is_tls: bool,
    /// What the middlewares have made of the route's path.
    pub(crate) prefix: String,
    /// By label, without a selector.
    pub(crate) options: Settings,
    /// Where the meaning differs, and what the user must do.
    pub(crate) notes: Vec<String>,
}

impl Route {
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Result<(), Obstacle> {
        match self.options.insert(key.to_owned(), value.to_owned()) {
            Some(earlier) if earlier != value => Err(Obstacle(format!("a route can have only one {key}"))),
            _ => Ok(()),
        }
    }

    pub(crate) fn apply(&mut self, name: &str, settings: &Settings, config: &Config) -> Result<(), Obstacle> {
        let kind = settings
            .keys()
            .next()
            .and_then(|key| key.split('.').next())
            .unwrap_or_default();
        check_known(settings, kind)?;
        let own = section(settings, &format!("{kind}."));
        let get = |key: &str| own.get(key).map_or("", String::as_str);
        let known = |keys: &str| check_known(&own, keys);
        match kind {
            "addprefix" => {
                self.prefix.insert_str(0, get("prefix").trim_end_matches('/'));
                known("prefix")
            }
            "basicauth" => {
                known("users usersfile realm removeheader")?;
                self.basic_auth(name, &own, config)
            }
            "buffering" => {
                known(
                    "maxrequestbodybytes maxresponsebodybytes memrequestbodybytes memresponsebodybytes retryexpression",
                )?;
                self.note("Shoal streams bodies instead of buffering them, and does not limit responses.");
                let limit = get("maxrequestbodybytes");
                if matches!(limit, "" | "0") {
                    Ok(())
                } else {
                    self.set(label::ROUTE_MAX_BODY, limit)
                }
            }
            "compress" if settings.get(kind).is_none_or(|value| value != "false") => {
                known("excludedcontenttypes includedcontenttypes minresponsebodybytes encodings defaultencoding")?;
                self.note("Shoal compresses only text, and chooses the encodings and the minimum size itself.");
                self.set(label::ROUTE_COMPRESS, "true")
            }
            "forwardauth" => {
                known("address authresponseheaders trustforwardheader maxresponsebodysize")?;
                self.forward_auth(&own, config)
            }
            "headers" => self.headers(own),
            "ipallowlist" | "ipwhitelist" if !get("sourcerange").is_empty() => {
                known("sourcerange")?;
                self.set(label::ROUTE_ALLOW, &list(own.get("sourcerange")).join(","))
            }
            "ratelimit" => known("average period burst").and_then(|()| self.rate_limit(&own)),
            "redirectregex" => known("regex replacement permanent").and_then(|()| self.redirect(&own)),
            "redirectscheme" if self.is_tls && is_https_redirect(settings) => Ok(()),
            "replacepathregex" => {
                known("regex replacement")?;
                let (from, to) = literal_prefixes(get("regex").strip_prefix('^').ok_or(PATTERN)?, get("replacement"))?;
                self.replace_prefix(&from, &to).map(drop)
            }
            "retry" => {
                self.note("Shoal retries by its own rules, on another task.");
                known("attempts initialinterval")
            }
            "stripprefix" => known("prefixes forceslash").and_then(|()| self.strip_prefix(&own)),
            _ => Err(Obstacle(format!("Shoal has no equivalent of this {kind}"))),
        }
    }

    pub(crate) fn note(&mut self, text: &str) {
        self.notes.push(text.to_owned());
    }

    /// Returns whether the route's requests have the prefix `from`.
    fn replace_prefix(&mut self, from: &str, to: &str) -> Result<bool, Obstacle> {
        let from = from.trim_end_matches('/');
        match self.prefix.strip_prefix(from) {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => {
                self.prefix = format!("{}{rest}", to.trim_end_matches('/'));
                Ok(true)
            }
            None if !from.starts_with(&format!("{}/", self.prefix)) => Ok(false),
            _ => Err(Obstacle(format!(
                "{from} is not the router's path: give it a router with that PathPrefix"
            ))),
        }
    }

    fn strip_prefix(&mut self, own: &Settings) -> Result<(), Obstacle> {
        for prefix in list(own.get("prefixes")) {
            if !self.replace_prefix(&prefix, "")? {
                continue;
            }
            if prefix == self.term.path {
                return self.set(label::ROUTE_STRIP_PREFIX, "true");
            }
            return self.set(
                &format!("{ROUTE_OPTION_PREFIX}request-header.x-forwarded-prefix"),
                &prefix,
            );
        }
        Ok(())
    }

    fn basic_auth(&mut self, name: &str, own: &Settings, config: &Config) -> Result<(), Obstacle> {
        let secret = secret_name(name);
        for ((_, other), definition) in &config.definitions {
            let users = section(&definition.settings, "basicauth.");
            if !users.is_empty() && users != *own && secret_name(other) == secret {
                return Err(Obstacle(format!(
                    "the users of another middleware would have the same secret, {secret}: rename one"
                )));
            }
        }
        let name = name.split('@').next().unwrap_or(name).to_lowercase();
        let is_bcrypt = list(own.get("users")).iter().all(|user| user.contains(":$2"));
        let hashes = if is_bcrypt {
            "They must have bcrypt hashes"
        } else {
            "Their hashes are not bcrypt"
        };
        self.note(&format!(
            "Write the users of {name} to {secret}.htpasswd. {hashes}: use `htpasswd -nB USER`."
        ));
        if !own.get("removeheader").is_some_and(|value| is_true(value)) {
            self.note("Behind basic authentication, tasks no longer get the Authorization header.");
        }
        self.set(label::ROUTE_BASIC_AUTH, &secret)
    }

    fn forward_auth(&mut self, own: &Settings, config: &Config) -> Result<(), Obstacle> {
        if self.prefix != self.term.path {
            return Err("Shoal asks the sign-in service before it changes the path".into());
        }
        let outside = "Shoal asks only a service of the swarm, at an address such as http://authelia:9091/PATH";
        let address = own
            .get("address")
            .and_then(|address| address.strip_prefix("http://"))
            .ok_or(outside)?;
        let (authority, target) = address.split_at(address.find('/').unwrap_or(address.len()));
        let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
        let name = match config.service_named(host).map(|index| &config.services[index]) {
            Some(service) if service.is_own => &service.key,
            Some(service) => &service.name,
            None if host.contains('.') || host == "localhost" => return Err(outside.into()),
            None => host,
        };
        self.note("The sign-in service gets no header that a middleware sets, and none from an untrusted proxy.");
        let headers = list(own.get("authresponseheaders"));
        if !headers.is_empty() {
            self.set(label::ROUTE_IDENTITY_HEADERS, &headers.join(","))?;
        }
        self.set(label::ROUTE_FORWARD_AUTH, &format!("{name}:{port}{target}"))
    }

    fn rate_limit(&mut self, own: &Settings) -> Result<(), Obstacle> {
        let Some(average) = own.get("average").filter(|average| *average != "0") else {
            return Ok(());
        };
        let period = own.get("period").map_or("1s", String::as_str);
        let unit = if period.ends_with(|last: char| last.is_ascii_digit()) {
            "s"
        } else {
            ""
        };
        self.note("Each node counts a client's requests alone, and refuses an early request instead of delaying it.");
        self.set(label::ROUTE_RATE_LIMIT, &format!("{average}/{period}{unit}"))?;
        self.set(
            label::ROUTE_RATE_BURST,
            own.get("burst")
                .filter(|burst| *burst != "0")
                .map_or("1", String::as_str),
        )
    }

    fn redirect(&mut self, own: &Settings) -> Result<(), Obstacle> {
        let (regex, replacement) = own.get("regex").zip(own.get("replacement")).ok_or(PATTERN)?;
        let (from, to) = literal_prefixes(
            &regex.trim_start_matches('^').replacen("https?", "https", 1),
            replacement,
        )?;
        let scheme = if self.is_tls || regex.contains("https?") {
            "https"
        } else {
            "http"
        };
        if !from.starts_with("http") || self.term.host.starts_with('*') {
            return Err(PATTERN.into());
        }
        let url = format!("{scheme}://{}{}/", self.term.host, self.prefix);
        let Some(rest) = url.strip_prefix(&from) else {
            return if from.starts_with(&url) {
                Err(PATTERN.into())
            } else {
                Ok(())
            };
        };
        let status = if own.get("permanent").is_some_and(|value| is_true(value)) {
            301
        } else {
            302
        };
        self.set(
            label::ROUTE_REDIRECT_TO,
            &format!("{status} {}/*", format!("{to}{rest}").trim_end_matches('/')),
        )
    }

    fn headers(&mut self, mut own: Settings) -> Result<(), Obstacle> {
        own.retain(|key, value| key.contains('.') || !matches!(value.as_str(), "false" | ""));
        let mut response = Settings::new();
        for (key, name, fixed) in HEADERS {
            if let Some(value) = own.remove(key) {
                response.insert(name.to_owned(), if fixed.is_empty() { value } else { fixed.to_owned() });
            }
        }
        if let Some(seconds) = own.get("stsseconds").filter(|seconds| *seconds != "0")
            && (self.is_tls || own.contains_key("forcestsheader"))
        {
            let subdomains = if own.contains_key("stsincludesubdomains") {
                "; includeSubDomains"
            } else {
                ""
            };
            let preload = if own.contains_key("stspreload") {
                "; preload"
            } else {
                ""
            };
            response.insert(
                "strict-transport-security".to_owned(),
                format!("max-age={seconds}{subdomains}{preload}"),
            );
        }
        response.extend(section(&own, "customresponseheaders."));
        let request = section(&own, "customrequestheaders.");
        if let Some(name) = response
            .keys()
            .chain(request.keys())
            .find(|name| FIXED.contains(&name.as_str()))
        {
            return Err(Obstacle(format!("only the proxy can set the header {name}")));
        }
        // The first middleware is the last to see a response.
        for (name, value) in response {
            self.options
                .entry(format!("{ROUTE_OPTION_PREFIX}response-header.{name}"))
                .or_insert(value);
        }
        for (name, value) in request {
            self.options
                .insert(format!("{ROUTE_OPTION_PREFIX}request-header.{name}"), value);
        }
        if self.is_tls {
            own.remove("sslredirect");
        }
        let known = "customrequestheaders customresponseheaders stsseconds stsincludesubdomains stspreload \
                     forcestsheader sslproxyheaders hostsproxyheaders";
        check_known(&own, known)
    }
}

fn secret_name(middleware: &str) -> String {
    let name = middleware.split('@').next().unwrap_or(middleware).to_lowercase();
    name.replace(|character: char| !character.is_ascii_alphanumeric(), "-") + "-users"
}

const PATTERN: &str = "Shoal has no patterns, and only ^PREFIX(.*) with OTHER${1} for a whole route is converted";

/// Reads a pattern and its replacement that only exchange one prefix for another.
fn literal_prefixes(regex: &str, replacement: &str) -> Result<(String, String), Obstacle> {
    let from = regex
        .trim_end_matches('$')
        .strip_suffix("(.*)")
        .ok_or(PATTERN)?
        .replace("\\.", ".")
        .replace("\\/", "/");
    let to = replacement
        .strip_suffix("${1}")
        .or(replacement.strip_suffix("$1"))
        .ok_or(PATTERN)?;
    let is_literal = !from.contains(['\\', '(', '[', '{', '*', '+', '?', '|', '^', '$']) && !to.contains(['$', '?']);
    if is_literal && from.ends_with('/') == to.ends_with('/') {
        Ok((from, to.to_owned()))
    } else {
        Err(PATTERN.into())
    }
}

pub(crate) fn is_https_redirect(settings: &Settings) -> bool {
    settings
        .get("redirectscheme.scheme")
        .is_some_and(|scheme| scheme == "https")
        && settings.get("redirectscheme.port").is_none_or(|port| port == "443")
        && check_known(settings, "redirectscheme").is_ok()
}
