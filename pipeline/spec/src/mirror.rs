//! The checks of a mirror, and which streams it copies.

use braid_stream::limits::TIME_MS_MAX;
use braid_stream::name::ConsumerName;

use crate::kind::{require, stream_name, unchanged, within};
use crate::{Mirror, Spec, SpecError, Uses, limits};

impl Spec for Mirror {
    const KIND: &'static str = "mirror";

    fn complete(&mut self, _now_ms: u64) -> Result<Uses, SpecError> {
        let lease_stream = stream_name("lease_stream", &self.lease_stream)?;
        let mut uses = Uses {
            source: lease_stream.clone(),
            owns_source: true,
            start_ms: 0,
            error_stream: Some(lease_stream),
            output_stream: None,
            replays: false,
            function: None,
            targets: Vec::new(),
            secrets: Vec::new(),
        };
        self.source.as_ref().ok_or_else(|| SpecError::new("endpoints", "are missing"))?.check(&mut uses)?;
        self.check_streams()?;
        within("kcl_applications", self.kcl_applications.len(), 0..=limits::KCL_APPLICATIONS_MAX)?;
        for (application, stream) in &self.kcl_applications {
            ConsumerName::parse(application).map_err(|error| SpecError::new("kcl_applications", error))?;
            stream_name("kcl_applications", stream)?;
            require("kcl_applications", self.reads(stream), format!("the mirror does not copy stream {stream}"))?;
        }
        within("accepted_gaps_ms", self.accepted_gaps_ms, 0..=TIME_MS_MAX)?;
        if let Some(promotion) = &self.promotion {
            within("promotion", promotion.terms.len(), 1..=limits::MIRROR_STREAMS_MAX)?;
            let stranger = promotion.terms.keys().find(|stream| !self.writes(stream));
            require("promotion", stranger.is_none(), "names a stream that the mirror does not copy")?;
        }
        Ok(uses)
    }

    fn check_update(&self, old: &Mirror) -> Result<(), SpecError> {
        unchanged("lease_stream", &self.lease_stream, &old.lease_stream)?;
        unchanged("prefix", &self.prefix, &old.prefix)?;
        // The source may be fenced already, and only the promotion's end lets a site take writes again.
        require("promotion", self.promotion.is_some() || old.promotion.is_none(), "can't be taken back")
    }
}

impl Mirror {
    /// Whether it copies the source's stream of this name.
    pub fn reads(&self, source_stream: &str) -> bool {
        let (namespace, local) = split(source_stream);
        self.streams.iter().map(|entry| split(entry)).any(|entry| entry.0 == namespace && matches(entry.1, local))
    }

    /// Whether a stream here is one of its copies. `local` is without a namespace.
    pub fn writes(&self, local: &str) -> bool {
        self.source_name(local).is_some_and(|name| self.reads(&name))
    }

    /// The name of a stream's copy, without a namespace.
    pub fn copy_name(&self, source_stream: &str) -> String {
        format!("{}{}", self.prefix, split(source_stream).1)
    }

    /// The inverse of [`Mirror::copy_name`].
    pub fn source_name(&self, local: &str) -> Option<String> {
        Some(format!("{}{}", split(self.streams.first()?).0, local.strip_prefix(&self.prefix)?))
    }

    /// The streams that are named one by one.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.streams.iter().filter(|entry| !entry.contains('*'))
    }

    pub fn has_pattern(&self) -> bool {
        self.names().count() < self.streams.len()
    }

    fn check_streams(&self) -> Result<(), SpecError> {
        within("streams", self.streams.len(), 1..=limits::MIRROR_STREAMS_MAX)?;
        for entry in &self.streams {
            let (namespace, local) = split(entry);
            let example = format!("{namespace}{}", local.replace('*', "x"));
            require("streams", !stream_name("streams", &example)?.is_system(), "can't name a stream of the cluster")?;
            require("streams", namespace == split(&self.streams[0]).0, "must all be in one namespace")?;
            let copy = stream_name("prefix", &self.copy_name(&example))?;
            require("prefix", copy.namespace().is_none(), "must not have a slash")?;
        }
        Ok(())
    }
}

/// The namespace with its slash, and the rest.
fn split(name: &str) -> (&str, &str) {
    name.split_at(name.find('/').map_or(0, |slash| slash + 1))
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((head, middle)) = pattern.split_once('*') else { return pattern == name };
    let (middle, tail) = middle.rsplit_once('*').unwrap_or(("", middle));
    let between = name.strip_prefix(head).and_then(|rest| rest.strip_suffix(tail));
    let after_part = |rest: &'_ str, part: &str| Some(rest.find(part)? + part.len());
    between.is_some_and(|between| {
        middle.split('*').try_fold(0, |at, part| Some(at + after_part(&between[at..], part)?)).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RemoteCluster;

    fn mirror(streams: &[&str], prefix: &str) -> Mirror {
        let mut source = RemoteCluster::default();
        source.set_endpoints("https://a.example,b.example:7");
        Mirror {
            lease_stream: "dr.mirror.source".into(),
            source: Some(source),
            streams: streams.iter().map(|&stream| stream.to_owned()).collect(),
            prefix: prefix.into(),
            ..Mirror::default()
        }
    }

    #[test]
    fn a_star_matches_any_characters() {
        for (pattern, name) in [("*", "a"), ("a*", "a"), ("*b", "ab"), ("a*b*c", "aXbYbc"), ("a**", "abc")] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("a", "ab"), ("a*a", "a"), ("*b*b*", "ab"), ("a*c", "abd")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn a_copy_has_the_prefix_and_not_the_sources_namespace() {
        let spec = mirror(&["shop/orders-*"], "eu.");
        assert_eq!(spec.copy_name("shop/orders-1"), "eu.orders-1");
        assert_eq!(spec.source_name("eu.orders-1").as_deref(), Some("shop/orders-1"));
        assert_eq!(["eu.orders-1", "orders-1", "eu.other"].map(|name| spec.writes(name)), [true, false, false]);
        assert!(!spec.reads("orders-1"));
    }

    #[test]
    fn endpoints_get_the_first_ones_scheme_and_the_default_port() {
        let uses = mirror(&["orders"], "").complete(0).unwrap();
        assert_eq!(uses.origins(), ["https://a.example:7070", "https://b.example:7"]);
    }

    #[test]
    fn bad_names_are_refused_with_their_field() {
        let field = |streams, prefix| mirror(streams, prefix).complete(0).unwrap_err().field;
        assert_eq!(field(&[], ""), "streams");
        assert_eq!(field(&["a b"], ""), "streams");
        assert_eq!(field(&["*/orders"], ""), "streams");
        assert_eq!(field(&["a/orders", "b/orders"], ""), "streams");
        assert_eq!(field(&["orders"], "eu/"), "prefix");
    }
}
