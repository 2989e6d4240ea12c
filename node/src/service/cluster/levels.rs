//! Refuses what the cluster's feature level does not allow yet (`braid_stream::level`).

use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::Level;
use braid_stream::ids::GroupId;
use braid_stream::level::LevelError;

use super::Cluster;
use crate::call::{Error, Reason};
use crate::replication::GroupHandle;
use crate::routing::RouteError;

/// How long a new cluster, or one that was just upgraded, may take to tell a group its feature level.
const TOLD: Duration = Duration::from_secs(3);

/// Pause between two looks.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

impl Cluster {
    /// Fails if the cluster is below this level.
    pub async fn in_force(&self, needs: Level) -> Result<(), Error> {
        let catalog = self.router.catalog()?;
        let in_force = || catalog.state(|catalog| catalog.level());
        if in_force() < needs && !catalog.is_current().await {
            return Err(RouteError::NoLeader(GroupId::CATALOG).into());
        }
        let in_force = in_force();
        if in_force < needs {
            Err(Error::new(Reason::NotPossible, LevelError::NotInForce { needs, in_force }.to_string()))
        } else {
            Ok(())
        }
    }

    /// Fails if the group can't have commands of this level: some nodes may not know them.
    pub async fn needs_level(&self, group: &GroupHandle, needs: Level) -> Result<(), Error> {
        let until = Instant::now() + TOLD;
        while group.state(|state| state.level()) < needs {
            self.in_force(needs).await?;
            if Instant::now() >= until {
                let why = format!("Raft group {} has not heard yet that feature level {needs} is in force", group.id());
                return Err(Error::new(Reason::NoLeader, why).retry(LOOK_AGAIN));
            }
            time::sleep(LOOK_AGAIN).await;
        }
        Ok(())
    }
}
