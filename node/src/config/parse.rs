//! Parses a setting's text into a value.
//!
//! A parser only accepts or refuses a text: the table of settings describes what is allowed. A value has the form that
//! [`NodeConfig`](super::NodeConfig) deserializes.

use std::net::SocketAddr;
use std::time::Duration;

use braid_stream::ids::Zone;
use braid_stream::limits::ADDRESS_CHARS_MAX;
use serde_json::{Map, Value, json};

use super::error::Mistake;

type Parsed = Result<Value, Mistake>;
type Parser = fn(&str) -> Parsed;

fn text_if(good: bool, text: &str) -> Parsed {
    if good { Ok(text.into()) } else { Err(Mistake::Value) }
}

/// Null if the text is the word `none`; otherwise the result of `parse`.
pub fn unless(none: &str, text: &str, parse: Parser) -> Parsed {
    if text == none { Ok(Value::Null) } else { parse(text) }
}

pub fn whole(text: &str, min: u64, max: u64) -> Parsed {
    digits(text).filter(|number| (min..=max).contains(number)).map(Value::from).ok_or(Mistake::Value)
}

/// `u64::from_str` accepts a plus sign; settings do not.
fn digits(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

pub fn size(text: &str, min: u64, max: u64) -> Parsed {
    braid_program::settings::parse_size(text)
        .filter(|bytes| (min..=max).contains(bytes))
        .map(Value::from)
        .ok_or(Mistake::Value)
}

/// A whole number of seconds, minutes, hours or days.
pub fn delay(text: &str) -> Parsed {
    let units = [('s', 1), ('m', 60), ('h', 3_600), ('d', 86_400)];
    let seconds = units.into_iter().find_map(|(unit, factor)| digits(text.strip_suffix(unit)?)?.checked_mul(factor));
    let seconds = seconds.filter(|seconds| (10..=7 * 86_400).contains(seconds)).ok_or(Mistake::Value)?;
    Ok(json!(Duration::from_secs(seconds)))
}

pub fn switch(text: &str) -> Parsed {
    match text {
        "on" | "true" => Ok(true.into()),
        "off" | "false" => Ok(false.into()),
        _ => Err(Mistake::Value),
    }
}

pub fn direct_io(text: &str) -> Parsed {
    text_if(["auto", "on", "off"].contains(&text), text)
}

pub fn index(text: &str) -> Parsed {
    text_if(["rocksdb", "memory"].contains(&text), text)
}

pub fn zone(text: &str) -> Parsed {
    text_if(Zone::parse(text).is_ok(), text)
}

/// A text that is not empty and has no spaces.
pub fn word(text: &str) -> Parsed {
    text_if(!text.is_empty() && !text.contains(char::is_whitespace), text)
}

pub fn path(text: &str) -> Parsed {
    text_if(!text.is_empty(), text)
}

pub fn listen(text: &str) -> Parsed {
    text_if(text.parse::<SocketAddr>().is_ok(), text)
}

/// `host:port` that others can dial. A node can listen on port 0 or on the unspecified address, but nobody can connect
/// to these.
pub fn address(text: &str) -> Parsed {
    let (host, port) = text.rsplit_once(':').ok_or(Mistake::Value)?;
    let host_is_good = match text.parse::<SocketAddr>() {
        Ok(address) => !address.ip().is_unspecified(),
        Err(_) => !host.is_empty() && !host.contains([':', '/', ' ', '[', ']', ',', ';', '=']),
    };
    let port_is_good = matches!(port.parse::<u16>(), Ok(1..));
    text_if(host_is_good && port_is_good && text.len() <= ADDRESS_CHARS_MAX, text)
}

pub fn log_level(text: &str) -> Parsed {
    text_if(!text.is_empty() && tracing_subscriber::EnvFilter::try_new(text).is_ok(), text)
}

pub fn account(text: &str) -> Parsed {
    text_if(is_account(text), text)
}

pub fn region(text: &str) -> Parsed {
    text_if(is_region(text), text)
}

/// Whether `text` is an account id: twelve digits.
pub fn is_account(text: &str) -> bool {
    text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `text` is allowed as a region, which becomes part of a stream's name.
pub fn is_region(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=40).contains(&text.len()) && text.bytes().all(allowed)
}

/// Parses the origins of web pages, separated by commas, or the word `none`. An empty list in the file is an empty text.
pub fn origins(text: &str) -> Parsed {
    if ["", "none"].contains(&text) {
        return Ok(Value::Array(Vec::new()));
    }
    text.split(',').map(|it| origin(it.trim())).collect()
}

/// `scheme://host[:port]`, in the form in which browsers send it: in lower case, and without the scheme's own port.
fn origin(text: &str) -> Parsed {
    let text = text.to_lowercase();
    let (scheme, host) = text.split_once("://").ok_or(Mistake::Value)?;
    let scheme_is_good =
        !scheme.is_empty() && scheme.bytes().all(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it));
    let host_is_good = !host.is_empty() && host.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._:[]".contains(&it));
    let own_port = match scheme {
        "http" => ":80",
        "https" => ":443",
        _ => "",
    };
    let host = host.strip_suffix(own_port).unwrap_or(host);
    text_if(scheme_is_good && host_is_good && !host.is_empty(), &format!("{scheme}://{host}"))
}

/// The parts of a founding node.
const FOUNDER: [(&str, Parser); 4] =
    [("id", |text| whole(text, 1, u64::MAX)), ("zone", zone), ("peer", address), ("client", address)];

/// Parses `id=1,zone=a,peer=host:port,client=host:port` for each founding node, separated by semicolons.
pub fn founders(text: &str) -> Parsed {
    text.split(';').map(str::trim).filter(|node| !node.is_empty()).map(founder).collect()
}

fn founder(text: &str) -> Parsed {
    let incomplete = || Mistake::Founder { founder: text.to_string() };
    let mut parts = Map::new();
    for part in text.split(',') {
        let (key, value) = part.split_once('=').ok_or_else(incomplete)?;
        let key = key.trim();
        let wrong = || Mistake::FounderPart { founder: text.to_string(), key: key.to_string() };
        let (_, parse) = FOUNDER.iter().find(|(name, _)| *name == key).ok_or_else(wrong)?;
        let value = parse(value.trim()).map_err(|_| wrong())?;
        if parts.insert(key.to_string(), value).is_some() {
            return Err(wrong());
        }
    }
    if parts.len() == FOUNDER.len() { Ok(parts.into()) } else { Err(incomplete()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_can_be_dialled() {
        for good in ["localhost:1", "a.b-c:65535", "[::1]:7070", "10.0.0.1:80"] {
            assert!(address(good).is_ok(), "{good}");
        }
        for bad in
            ["", "a", ":1", "a:", "a:0", "a:65536", "0.0.0.0:1", "[::]:1", "a b:1", "http://a:1", "[x]:1", "::1:1"]
        {
            assert!(address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn origins_are_as_browsers_send_them() {
        for (text, expected) in [
            ("none", &[][..]),
            ("", &[]),
            ("https://App.example.com", &["https://app.example.com"]),
            (
                "http://localhost:3000, https://a:443,http://[::1]:80",
                &["http://localhost:3000", "https://a", "http://[::1]"],
            ),
            ("chrome-extension://abc", &["chrome-extension://abc"]),
        ] {
            assert_eq!(origins(text).unwrap(), Value::from(expected), "{text}");
        }
        for bad in
            ["*", "null", "app.example.com", "https://", "https://a/", "https://a/b", "https://*.a", "https://a,"]
        {
            assert!(origins(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes_take_units() {
        assert_eq!(size("64MiB", 1, u64::MAX).unwrap(), 64 << 20);
        assert_eq!(size("1.5 GB", 1, u64::MAX).unwrap(), 1_500_000_000);
        assert_eq!(size("1 GiB", 1, u64::MAX).unwrap(), 1 << 30);
        assert_eq!(size("512", 1, u64::MAX).unwrap(), 512);
        for bad in ["", "MiB", "-1", "+1", "1,5GiB", "64XB", "99999999999GiB"] {
            assert!(size(bad, 0, u64::MAX).is_err(), "{bad}");
        }
    }
}
