//! The one authorization: a table of the ways into a gateway, and the function that decides by it.
//!
//! Invariant: a way in has a row. The router takes a device's message only with an [`Identity`], which only this file makes.
//! `http` asserts that each response was decided here, and a test that each port has a row.

use std::sync::atomic::Ordering::Relaxed;

use braid_devices::jobs;
use braid_devices::policy::Action;

use crate::principal::{Credential, Principal};
use crate::refusal::Refusal;
use crate::snapshot::Rights;

/// In the order of [`TABLE`].
#[derive(Copy, Clone, PartialEq, Debug)]
pub enum Way {
    Connect,
    Publish,
    Retain,
    Subscribe,
    Receive,
    GetShadow,
    UpdateShadow,
    DeleteShadow,
    ListShadows,
    GetRetained,
    ListRetained,
    SeeRetained,
    ListJobs,
    StartJob,
    DescribeJob,
    UpdateJob,
    Download,
    Funnel,
    Lwm2mSession,
    Lwm2mMessage,
    TunnelLine,
    Tunnel,
}

#[derive(Copy, Clone, PartialEq)]
enum Need {
    /// A policy or the default rights must allow it.
    Allow,
    /// Only a Deny stops it. Released policies could not name these ways, and must keep working.
    NoDeny,
}

/// Each way, with the action that policies name it by.
const TABLE: [(Way, Action, Need); 22] = [
    (Way::Connect, Action::Connect, Need::Allow),
    (Way::Publish, Action::Publish, Need::Allow),
    (Way::Retain, Action::RetainPublish, Need::Allow),
    (Way::Subscribe, Action::Subscribe, Need::Allow),
    (Way::Receive, Action::Receive, Need::Allow),
    (Way::GetShadow, Action::GetThingShadow, Need::Allow),
    (Way::UpdateShadow, Action::UpdateThingShadow, Need::Allow),
    (Way::DeleteShadow, Action::DeleteThingShadow, Need::Allow),
    (Way::ListShadows, Action::ListNamedShadowsForThing, Need::Allow),
    (Way::GetRetained, Action::GetRetainedMessage, Need::Allow),
    (Way::ListRetained, Action::ListRetainedMessages, Need::Allow),
    (Way::SeeRetained, Action::Receive, Need::NoDeny),
    (Way::ListJobs, Action::GetPendingJobExecutions, Need::Allow),
    (Way::StartJob, Action::StartNextPendingJobExecution, Need::Allow),
    (Way::DescribeJob, Action::DescribeJobExecution, Need::Allow),
    (Way::UpdateJob, Action::UpdateJobExecution, Need::Allow),
    (Way::Download, Action::DescribeJobExecution, Need::NoDeny),
    (Way::Funnel, Action::Publish, Need::NoDeny),
    (Way::Lwm2mSession, Action::Connect, Need::NoDeny),
    (Way::Lwm2mMessage, Action::Publish, Need::NoDeny),
    (Way::TunnelLine, Action::Connect, Need::NoDeny),
    (Way::Tunnel, Action::Receive, Need::NoDeny),
];

/// What rules learn about a message's sender. Only a credential decides it, never what the sender claims.
#[derive(Copy, Clone)]
pub struct Identity<'a> {
    principal: &'a str,
    thing: Option<&'a str>,
}

impl<'a> Identity<'a> {
    /// For the gateway's own messages.
    pub const GATEWAY: Identity<'static> = Identity { principal: "", thing: None };

    /// For the events of a connection that was authorized. They are sent also after a revocation.
    pub fn for_event(principal: &'a Principal) -> Identity<'a> {
        let is_claimed = matches!(principal.credential, Credential::Lwm2m { is_proved: false, .. });
        Identity { principal: principal.id(), thing: if is_claimed { None } else { principal.thing() } }
    }

    pub fn principal(&self) -> &'a str {
        self.principal
    }

    pub fn thing(&self) -> Option<&'a str> {
        self.thing
    }
}

impl Principal {
    pub fn allows(&self, rights: &Rights, way: Way, resource: &str) -> bool {
        self.was_checked.store(true, Relaxed);
        let (_, action, need) = TABLE[way as usize];
        // No policy opens a thing's jobs to another client.
        let owner = match action {
            Action::Publish | Action::Receive => jobs::split_topic(resource).map(|(thing, _)| thing),
            _ => action.is_about_jobs().then_some(resource),
        };
        let is_foreign_job = owner.is_some() && owner != self.thing();
        !is_foreign_job && self.verdict(rights, action, resource).unwrap_or(need == Need::NoDeny)
    }

    pub fn authorize(&self, rights: &Rights, way: Way, resource: &str) -> Result<Identity<'_>, Refusal> {
        if self.allows(rights, way, resource) {
            return Ok(Identity::for_event(self));
        }
        let (_, action, need) = TABLE[way as usize];
        let verb = if need == Need::Allow { "lacks" } else { "is denied" };
        Err(Refusal::Denied(format!("{} {verb} iot:{action:?} on {resource:?}", self.name())))
    }

    /// Only the gateway's configuration grants AWS's `iot` API, never a policy.
    pub fn authorize_registry(&self, is_granted: bool) -> Result<(), Refusal> {
        self.was_checked.store(true, Relaxed);
        let why = "this call needs a key with manages_registry, or http_manages_registry";
        if is_granted { Ok(()) } else { Err(Refusal::Denied(why.into())) }
    }
}

/// A rule acts with the gateway's rights, but reaches no job.
pub fn authorize_republish(topic: &str) -> Result<(), Refusal> {
    match jobs::split_topic(topic) {
        Some(_) => Err(Refusal::Denied(format!("the topic {topic:?} is reserved for jobs"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANUAL: &str = include_str!("../../../docs/reference/gateway.md");

    /// The cells of each row of the manual's table, from which the model test takes its ways.
    fn documented() -> Vec<Vec<&'static str>> {
        let section = MANUAL.split("## Ways in\n").nth(1).unwrap().split("\n## ").next().unwrap();
        let rows = section.lines().filter(|line| line.starts_with('|')).skip(2);
        rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
    }

    #[test]
    fn each_way_has_its_row_here_and_in_the_manual() {
        let documented = documented();
        assert_eq!(documented.len(), TABLE.len());
        for (index, (way, action, need)) in TABLE.into_iter().enumerate() {
            assert_eq!(way as usize, index, "{way:?}");
            let cells = &documented[index];
            assert_eq!(cells[2], format!("`{action:?}`"), "{way:?}");
            assert_eq!(cells[4], if need == Need::Allow { "an Allow" } else { "no Deny" }, "{way:?}");
        }
        let ways = include_str!("access.rs").split("pub enum Way {").nth(1).unwrap().split('}').next().unwrap();
        assert_eq!(ways.matches(',').count(), TABLE.len(), "a way has no row");
    }

    #[test]
    fn each_port_has_a_row() {
        let fields = include_str!("config.rs").lines().filter_map(|line| line.trim().strip_prefix("pub "));
        let ports = Vec::from_iter(fields.filter_map(|field| Some(field.split_once("_listen:")?.0)));
        assert!(ports.contains(&"mqtt"), "{ports:?}");
        for port in ports.into_iter().filter(|port| *port != "metrics") {
            let protocol = port.trim_start_matches("plain_").replace("https", "http");
            let is_named = |cells: &Vec<&str>| cells[1].to_lowercase().split(", ").any(|named| named == protocol);
            assert!(documented().iter().any(is_named), "{port}_listen has no row");
        }
    }
}
