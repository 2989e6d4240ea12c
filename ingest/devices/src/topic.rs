//! MQTT's topics and topic filters, and the names that become a level of one.

pub const TOPIC_BYTES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 128;
/// A thing's name, a dot and a suffix.
const CLIENT_ID_BYTES_MAX: usize = 160;

/// Checks the name of a thing, rule, policy or shadow.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ":_-".contains(c);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(is_allowed) {
        return Err(format!(
            "the name {name:.130?} must have 1 to {NAME_BYTES_MAX} of a-z, A-Z, 0-9, `:`, `_` and `-`"
        ));
    }
    Ok(())
}

/// The thing that a user name or a certificate's common name stands for. These are often host names or mail addresses.
pub fn thing_name(identity: &str) -> String {
    identity.replace(['.', '@'], "_")
}

/// Policies put client ids into topics, where `+` or `a/b` would reach other devices' topics.
pub fn check_client_id(id: &str) -> Result<(), String> {
    if id.is_empty() || id.len() > CLIENT_ID_BYTES_MAX || id.contains(|c: char| c.is_control() || "+#/*?$".contains(c))
    {
        return Err(format!("a client id has 1 to {CLIENT_ID_BYTES_MAX} bytes, and none of + # / * ? $"));
    }
    Ok(())
}

fn check_text(text: &str) -> Result<(), String> {
    if text.is_empty() || text.len() > TOPIC_BYTES_MAX {
        return Err(format!("a topic has 1 to {TOPIC_BYTES_MAX} bytes, not {}", text.len()));
    }
    if text.contains(char::is_control) {
        return Err(format!("the topic {text:?} has a control character"));
    }
    Ok(())
}

pub fn check_topic(topic: &str) -> Result<(), String> {
    check_text(topic)?;
    if topic.contains(['+', '#']) {
        return Err(format!("the topic {topic:?} has a wildcard"));
    }
    Ok(())
}

pub fn check_filter(filter: &str) -> Result<(), String> {
    check_text(filter)?;
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        if level.contains(['+', '#']) && level != "+" && (level != "#" || levels.peek().is_some()) {
            return Err(format!("in the filter {filter:?}, `+` must be a whole level, and `#` the last one"));
        }
    }
    Ok(())
}

/// As in the standard, `a/#` matches `a`, and a wildcard in the first level matches no topic that begins with `$`.
pub fn matches(filter: &str, topic: &str) -> bool {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| wanted == "+" || wanted == level) {
            return false;
        }
    }
    levels.next().is_none()
}

/// Whether it is meant as a shared subscription. It may be malformed.
pub fn is_shared(subscription: &str) -> bool {
    subscription.starts_with("$share/") || subscription.starts_with("$queue/")
}

/// The FILTER of a shared subscription: `$share/GROUP/FILTER`, or EMQX's `$queue/FILTER`. `None` if it is not one, or is
/// malformed.
pub fn shared_filter(subscription: &str) -> Option<&str> {
    if let Some(filter) = subscription.strip_prefix("$queue/") {
        return (!filter.is_empty()).then_some(filter);
    }
    let (group, filter) = subscription.strip_prefix("$share/")?.split_once('/')?;
    (!group.is_empty() && group != "+" && !filter.is_empty()).then_some(filter)
}

/// Splits `$aws/rules/RULE/TOPIC`, which reaches that rule alone.
pub fn direct_to_rule(topic: &str) -> Option<(&str, &str)> {
    let rest = topic.strip_prefix("$aws/rules/")?;
    Some(rest.split_once('/').unwrap_or((rest, "")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_as_the_standard_says() {
        for (filter, topic) in [("a/#", "a"), ("a/#", "a/b/c"), ("+/+", "/b"), ("a/+", "a/"), ("$aws/#", "$aws/x")] {
            assert!(matches(filter, topic), "{filter} {topic}");
        }
        for (filter, topic) in [("a/+", "a"), ("a/+", "a/b/c"), ("#", "$aws/x"), ("+/x", "$aws/x"), ("a", "A")] {
            assert!(!matches(filter, topic), "{filter} {topic}");
        }
    }

    #[test]
    fn misplaced_wildcards_are_refused() {
        for filter in ["", "a#", "a/#/b", "a+/b", "a/\0", &"a".repeat(257)] {
            assert!(check_filter(filter).is_err(), "{filter:?}");
        }
        assert!(check_filter("+/a/#").is_ok() && check_topic("+/a").is_err());
    }
}
