//! Stores, finds and deletes the registry's policies. [`crate::policy`] says what they mean.

use super::{Registry, RegistryError, Thing};
use crate::certificate::Certificate;
use crate::features::POLICY_CONDITIONS;
use crate::policy::{ALL_TOPICS, Dialect, Policy, PolicyText};
use crate::table::{Document, Listing, TableError, Write};
use crate::topic::check_name;

impl Registry {
    /// A stored policy, or the built-in one.
    pub async fn policy(&self, name: &str) -> Result<PolicyText, RegistryError> {
        if name == ALL_TOPICS { Ok(PolicyText::all_topics()) } else { Ok(self.get(name).await?.document) }
    }

    pub async fn require_policy(&self, name: &str) -> Result<(), RegistryError> {
        if name == ALL_TOPICS { Ok(()) } else { self.require::<PolicyText>(name).await }
    }

    /// Returns its version.
    pub async fn put_policy(&self, name: &str, text: &str) -> Result<u64, RegistryError> {
        check_name(name).map_err(RegistryError::Invalid)?;
        if name == ALL_TOPICS {
            return Err(RegistryError::Invalid(format!("the policy {ALL_TOPICS} is built in: choose another name")));
        }
        let harm = "can't parse the policy";
        match Policy::parse(text).map_err(RegistryError::Invalid)?.dialect() {
            Dialect::First => {}
            Dialect::Retained => self.refuse_old_gateways(harm).await?,
            Dialect::Conditions => self.require_feature(POLICY_CONDITIONS, harm).await?,
        }
        self.prepare().await?;
        let version = match self.table.get::<PolicyText>(name).await {
            Ok(None) | Err(TableError::Refused(_)) => None, // an unreadable one is replaced
            old => old?.map(|old| old.document.version() + 1),
        };
        let new = PolicyText { text: text.into(), version };
        self.announce([Write::put(name, &new)]).await?;
        Ok(new.version())
    }

    pub async fn delete_policy(&self, name: &str) -> Result<(), RegistryError> {
        if name == ALL_TOPICS {
            return Err(RegistryError::Invalid(format!("the policy {ALL_TOPICS} is built in")));
        }
        self.require::<PolicyText>(name).await?;
        self.check_unused(name, |thing: &Thing| thing.policy.as_deref() == Some(name)).await?;
        let has_it = |certificate: &Certificate| certificate.policies.as_ref().is_some_and(|all| all.contains(name));
        self.check_unused(name, has_it).await?;
        if let Some((user, _)) = self.own_cas().await?.iter().find(|(_, ca)| ca.policy.as_deref() == Some(name)) {
            return Err(RegistryError::Refused(format!("the CA {user} still has the policy {name}")));
        }
        self.delete::<PolicyText>(name).await
    }

    async fn check_unused<D: Document>(&self, policy: &str, has_it: impl Fn(&D) -> bool) -> Result<(), RegistryError> {
        let check = |page: Listing<D>| match page.readable.iter().find(|user| has_it(&user.document)) {
            Some(user) => {
                Err(RegistryError::Refused(format!("the {} {} still has the policy {policy}", D::KIND, user.name)))
            }
            None => Ok(()),
        };
        self.table.visit("", check).await
    }
}
