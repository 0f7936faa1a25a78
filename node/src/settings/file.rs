//! Reads the configuration file, which is JSON with dockerd's keys. An empty file, such as /dev/null, sets nothing, and
//! so does a `null` value. As in dockerd, the last value of a repeated key wins. Errors and warnings name the line, and
//! never quote a value that may be a proxy's password.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::error::FileError;
use super::flags::{FLAGS, Kind};
use super::json_text::{TextError, last_line, to_strict_json};
use super::value::Values;
use crate::limits::{CONFIG_FILE_BYTES_MAX, VALIDATION_ERRORS_MAX};

/// The keys of the `proxies` object, which are also accepted at the top level.
const PROXY_KEYS: [&str; 3] = ["http-proxy", "https-proxy", "no-proxy"];

/// What the file sets.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) values: Values,
    /// A warning for each value that a later one replaces.
    pub(super) warnings: Vec<String>,
}

/// Reads the file. A missing file sets nothing, unless the user gave its path (`is_explicit`).
pub(super) fn read(path: &Path, is_explicit: bool) -> Result<Contents, FileError> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(CONFIG_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 > CONFIG_FILE_BYTES_MAX => return Err(FileError::TooLarge(path.to_owned())),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound && !is_explicit => return Ok(Contents::default()),
        Err(source) => {
            return Err(FileError::Read {
                path: path.to_owned(),
                source,
            });
        }
    }
    let text = to_strict_json(&bytes).map_err(|TextError { line, problem }| FileError::Invalid {
        path: path.to_owned(),
        line,
        problem: problem.to_owned(),
    })?;
    let mut document = Document {
        path,
        text: &text,
        contents: Contents::default(),
    };
    if !text.trim().is_empty() {
        document.add_all()?;
    }
    Ok(document.contents)
}

/// The file as strict JSON. Each `RawValue` is a slice of `text`, so its line number can be found from its address.
struct Document<'a> {
    path: &'a Path,
    text: &'a str,
    contents: Contents,
}

impl<'a> Document<'a> {
    fn add_all(&mut self) -> Result<(), FileError> {
        // This finds every syntax error, and limits the depth of the recursion below.
        let is_object = self.parse::<Value>(self.text)?.is_object();
        let root: &RawValue = self.parse(self.text)?;
        if !is_object {
            return Err(self.invalid(root, "expected a JSON object".to_owned()));
        }
        self.find_repeated_keys(root)?;
        for (key, raw) in self.parse::<Members<'_>>(root.get())?.without_repeats() {
            match key.as_str() {
                "proxies" => self.add_proxies(raw)?,
                // dockerd before version 28 has this key in the singular.
                "host-gateway-ip" => self.add("host-gateway-ips", raw)?,
                _ => self.add(&key, raw)?,
            }
        }
        Ok(())
    }

    fn add_proxies(&mut self, raw: &'a RawValue) -> Result<(), FileError> {
        let expected = PROXY_KEYS.join(", ");
        let Ok(members) = serde_json::from_str::<Option<Members<'_>>>(raw.get()) else {
            return Err(self.invalid(
                raw,
                format!("invalid value for 'proxies': expected an object with {expected}"),
            ));
        };
        for (key, raw) in members.into_iter().flat_map(Members::without_repeats) {
            if !PROXY_KEYS.contains(&key.as_str()) {
                return Err(self.invalid(raw, format!("unknown key '{key}' in 'proxies': expected {expected}")));
            }
            self.add(&key, raw)?;
        }
        Ok(())
    }

    /// Records the value of a key under the name of the corresponding flag.
    fn add(&mut self, key: &str, raw: &'a RawValue) -> Result<(), FileError> {
        let Some(flag) = FLAGS.iter().find(|flag| flag.key == key && !key.is_empty()) else {
            // If the key is a flag's name on the command line, suggest the key that the file uses for that flag.
            let intended = FLAGS.iter().find(|flag| flag.long == key && !flag.key.is_empty());
            let hint = intended.map(|flag| format!(": use '{}'", flag.key)).unwrap_or_default();
            return Err(self.invalid(raw, format!("unknown key '{key}'{hint}")));
        };
        let value: Value = self.parse(raw.get())?;
        if value.as_array().is_some_and(|items| items.iter().any(Value::is_array)) {
            return Err(self.invalid(raw, format!("invalid value for '{key}': a list cannot contain a list")));
        }
        let line = self.line(raw);
        // An empty list adds no values, which would leave the default in effect. This is the only list whose default is
        // not empty, so record an empty value, which turns CDI off.
        if key == "cdi-spec-dirs" && value.as_array().is_some_and(Vec::is_empty) {
            self.contents.values.push(flag.long, String::new(), line);
        }
        for item in flag_values(&value) {
            if flag.kind != Kind::Many
                && let Some(earlier) = self.contents.values.line(flag.long)
            {
                self.warn_replaced(key, earlier, line);
            }
            self.contents.values.push(flag.long, item, line);
        }
        Ok(())
    }

    /// Warns about repeated keys at any depth.
    fn find_repeated_keys(&mut self, raw: &'a RawValue) -> Result<(), FileError> {
        if raw.get().starts_with('[') {
            let items: Vec<&RawValue> = self.parse(raw.get())?;
            for item in items {
                self.find_repeated_keys(item)?;
            }
        } else if raw.get().starts_with('{') {
            let mut seen = BTreeMap::new();
            for (key, value) in self.parse::<Members<'_>>(raw.get())?.0 {
                let replaced = seen.insert(key.clone(), value);
                if let Some(earlier) = replaced
                    && self.contents.warnings.len() < VALIDATION_ERRORS_MAX
                {
                    self.warn_replaced(&key, self.line(earlier), self.line(value));
                }
                self.find_repeated_keys(value)?;
            }
        }
        Ok(())
    }

    fn warn_replaced(&mut self, key: &str, earlier: usize, line: usize) {
        let path = self.path.display();
        self.contents.warnings.push(format!(
            "configuration file {path}, line {line}: '{key}' already has a value on line {earlier}; only the last value \
             is used"
        ));
    }

    fn parse<T: Deserialize<'a>>(&self, json: &'a str) -> Result<T, FileError> {
        serde_json::from_str(json).map_err(|source| FileError::Parse {
            path: self.path.to_owned(),
            source,
        })
    }

    /// Returns the line on which `raw` starts. `raw` is a slice of the text, so its address gives its offset.
    fn line(&self, raw: &'a RawValue) -> usize {
        let offset = raw.get().as_ptr().addr() - self.text.as_ptr().addr();
        last_line(&self.text[..offset])
    }

    fn invalid(&self, raw: &'a RawValue, problem: String) -> FileError {
        FileError::Invalid {
            path: self.path.to_owned(),
            line: self.line(raw),
            problem,
        }
    }
}

/// The members of a JSON object in order, including repeated keys.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Members<'a> {
    /// Returns the last occurrence of each key, in the order of the file.
    fn without_repeats(self) -> Vec<(String, &'a RawValue)> {
        // The map keeps the last value of each key. The values are slices of the file's text, so sorting by address
        // restores the file's order.
        let mut members = Vec::from_iter(BTreeMap::from_iter(self.0));
        members.sort_by_key(|(_, raw)| raw.get().as_ptr().addr());
        members
    }
}

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// Converts a JSON value to command-line values. A list gives one value per element. An object gives `key=value` pairs,
/// which are joined by commas if the object is inside a list.
fn flag_values(value: &Value) -> Vec<String> {
    let element = |item: &Value| match item.as_object() {
        Some(members) => Some(pairs(members).join(",")),
        None => text(item),
    };
    match value {
        Value::Array(items) => items.iter().filter_map(element).collect(),
        Value::Object(members) => pairs(members),
        scalar => Vec::from_iter(text(scalar)),
    }
}

fn pairs(members: &serde_json::Map<String, Value>) -> Vec<String> {
    members
        .iter()
        .filter_map(|(key, value)| Some(format!("{key}={}", text(value)?)))
        .collect()
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: impl AsRef<[u8]>) -> Result<Contents, FileError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        read(file.path(), true)
    }

    #[test]
    fn empty_sets_nothing() {
        for text in [
            "",
            "\u{feff}",
            "// only a comment",
            r#"{"data-root": null, "dns": [null], "proxies": null}"#,
        ] {
            assert_eq!(read_text(text).unwrap(), Contents::default(), "{text}");
        }
        assert_eq!(read(Path::new("/dev/null"), true).unwrap(), Contents::default());
        assert_eq!(
            read(Path::new("/nonexistent/daemon.json"), false).unwrap(),
            Contents::default()
        );
    }

    #[test]
    fn pools_and_options_are_as_on_the_command_line() {
        let values = read_text(
            r#"{"default-address-pools": [{"base": "10.1.0.0/16", "size": 24}], "log-opts": {"max-size": "1m"}}"#,
        )
        .unwrap()
        .values;
        assert_eq!(values.all("default-address-pool"), ["base=10.1.0.0/16,size=24"]);
        assert_eq!(values.all("log-opt"), ["max-size=1m"]);
    }

    #[test]
    fn every_way_of_saving_gives_the_same_values() {
        let clean = r#"{
            "labels": ["a=é // \" /* # \\", "b=,]"],
            "log-opts": {"max-file": "3"}, "debug": true
        }"#;
        let edited = r#"{ // "quoted" é
            "labels": [/* a, */ "a=é // \" /* # \\", "b=,]", ], # comment
            "log-opts": {"max-file": 3, "tag": null}, "debug": "true", /* two
        lines */ }"#;
        let expected = read_text(clean).unwrap();
        assert_eq!(expected.values.all("label"), [r#"a=é // " /* # \"#, "b=,]"]);
        for text in [clean, edited] {
            for (mark, newline) in [
                ("", "\n"),
                ("\u{feff}", "\n"),
                ("", "\r\n"),
                ("\u{feff}", "\r\n"),
                ("", "\r"),
            ] {
                let text = format!("{mark}{}", text.replace('\n', newline));
                let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
                for bytes in [
                    text.as_bytes().to_vec(),
                    utf16(u16::to_le_bytes),
                    utf16(u16::to_be_bytes),
                ] {
                    assert_eq!(read_text(&bytes).unwrap(), expected, "{bytes:?}");
                }
            }
        }
    }

    #[test]
    fn the_last_value_of_a_repeated_key_wins_with_a_warning() {
        for (first, second, flag, expected) in [
            (r#""dns": ["a"],"#, r#""dns": ["b"]"#, "dns", "b"),
            (r#""log-opts": {"tag": "a","#, r#""tag": "b"}"#, "log-opt", "tag=b"),
            (
                r#""proxies": {"no-proxy": "a"},"#,
                r#""no-proxy": "b""#,
                "no-proxy",
                "b",
            ),
        ] {
            let Contents { values, warnings } = read_text(format!("{{{first}\n{second}}}")).unwrap();
            assert_eq!(values.last(flag), Some(expected));
            assert!(
                matches!(&warnings[..], [one] if one.contains("line 2") && one.contains("line 1")),
                "{warnings:?}"
            );
        }
        assert_eq!(
            read_text(r#"{"dns": ["a"], "dns": ["b"]}"#).unwrap().values.all("dns"),
            ["b"]
        );
        assert_eq!(read_text(r#"{"data-root": ["/a", "/b"]}"#).unwrap().warnings.len(), 1);
    }

    #[test]
    fn errors_name_the_cause_and_the_line() {
        let cases: [(&[u8], &str); 9] = [
            (br#""data-rot": "/x""#, "unknown key 'data-rot'"),
            (br#""": "/x""#, "unknown key ''"),
            (br#""label": ["a=b"]"#, "use 'labels'"),
            (br#""data-root": [["/a"]]"#, "cannot contain a list"),
            (br#""proxies": "http://user:secret@proxy""#, "expected an object"),
            (
                br#""proxies": {"httpProxy": "http://user:secret@proxy"}"#,
                "unknown key 'httpProxy'",
            ),
            (br#""debug": true "icc": true"#, "expected `,` or `}`"),
            (b"/* unclosed", "no closing */"),
            (b"\"data-root\": \"/caf\xe9\"", "save the file as UTF-8"),
        ];
        for (line, cause) in cases {
            let error = read_text([&b"/* one\r\n two */ {\r\n"[..], line, &b"\r\n}"[..]].concat()).unwrap_err();
            let message = shoal_fs::chain(&error);
            assert!(
                message.contains(cause) && message.contains("line 3") && !message.contains("secret"),
                "{message}"
            );
        }
    }

    #[test]
    fn rejects_files_that_are_not_a_configuration() {
        assert!(matches!(read_text("[]"), Err(FileError::Invalid { line: 1, .. })));
        assert!(matches!(read_text("[".repeat(100_000)), Err(FileError::Parse { .. })));
        assert!(matches!(
            read(Path::new("/dev/zero"), true),
            Err(FileError::TooLarge(_))
        ));
        assert!(matches!(
            read(Path::new("/nonexistent/daemon.json"), true),
            Err(FileError::Read { .. })
        ));
    }
}
