//! A tag as people write it: `team=web`.

pub fn parse_tag(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_string(), value.to_string())),
        _ => Err("not a tag such as team=web".to_string()),
    }
}
