//! Which faults the nemesis plays, and in which order.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use rand::RngExt;
use rand::seq::IndexedRandom;

use serde::{Deserialize, Serialize};

use super::Fault;

/// How many nodes a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Extent {
    One,
    Two,
    All,
}

/// A fault and its extent, written as `kill`, `kill:2` or `kill:all`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Step {
    pub fault: Fault,
    pub extent: Extent,
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Step, String> {
        let (name, extent) = text.split_once(':').unwrap_or((text, "1"));
        let fault = Fault::from_str(name, false).map_err(|_| {
            let known: Vec<String> = Fault::value_variants().iter().map(Fault::to_string).collect();
            format!("there is no fault {name:?}; the faults are {}", known.join(", "))
        })?;
        let extent = match extent {
            "1" => Extent::One,
            _ if !fault.has_extent() => return Err(format!("{fault} takes no number of nodes")),
            "2" => Extent::Two,
            "all" => Extent::All,
            _ => return Err(format!("{fault} can hit 1, 2 or all nodes, not {extent:?}")),
        };
        Ok(Step { fault, extent })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.fault, ["", ":2", ":all"][self.extent as usize])
    }
}

/// Faults that overlap, written as `kill+loss`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode(Vec<Step>);

impl Episode {
    /// # Errors
    /// Two of the faults can't overlap.
    pub fn new(steps: Vec<Step>) -> Result<Episode, String> {
        for (nth, first) in steps.iter().enumerate() {
            let layer = first.fault.layer();
            if let Some(second) = steps[nth + 1..].iter().find(|second| second.fault.layer() == layer) {
                return Err(format!("{first} and {second} can't overlap, because both control the {layer}"));
            }
        }
        Ok(Episode(steps))
    }

    pub fn steps(&self) -> &[Step] {
        &self.0
    }

    pub fn faults(&self) -> impl Iterator<Item = Fault> {
        self.0.iter().map(|step| step.fault)
    }

    /// The episode without the faults that `keep` rejects; `None` if none is left.
    pub fn filter(mut self, keep: impl Fn(Fault) -> bool) -> Option<Episode> {
        self.0.retain(|step| keep(step.fault));
        (!self.0.is_empty()).then_some(self)
    }
}

impl FromStr for Episode {
    type Err = String;

    fn from_str(text: &str) -> Result<Episode, String> {
        Episode::new(text.split('+').map(str::parse).collect::<Result<_, _>>()?)
    }
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(Step::to_string).collect::<Vec<_>>().join("+"))
    }
}

#[derive(Clone, Debug)]
pub struct Schedule {
    pub episodes: Vec<Episode>,
    /// If set, the nemesis draws and mixes the episodes at random for this long. Otherwise it plays each once.
    pub random_for: Option<Duration>,
}

impl Schedule {
    /// Every fault that the schedule may play.
    pub fn faults(&self) -> impl Iterator<Item = Fault> {
        self.episodes.iter().flat_map(Episode::faults)
    }

    /// The episode that follows `played` others, which took `elapsed`.
    pub(super) fn next(&self, played: usize, elapsed: Duration, rng: &mut impl RngExt) -> Option<Episode> {
        let Some(duration) = self.random_for else { return self.episodes.get(played).cloned() };
        if elapsed >= duration {
            return None;
        }
        let mut episode = self.episodes.choose(rng)?.clone();
        for _ in 0..rng.random_range(0..3) {
            let mixed = [episode.steps(), self.episodes.choose(rng)?.steps()].concat();
            episode = Episode::new(mixed).unwrap_or(episode);
        }
        Some(episode)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn a_bad_episode_is_refused_with_its_cause() {
        assert_eq!("kill:9".parse::<Episode>().unwrap_err(), "kill can hit 1, 2 or all nodes, not \"9\"");
        assert_eq!("loss:2".parse::<Episode>().unwrap_err(), "loss takes no number of nodes");
        assert!("kill+flood".parse::<Episode>().unwrap_err().starts_with("there is no fault \"flood\""));
        let overlap = "kill+pause".parse::<Episode>().unwrap_err();
        assert_eq!(overlap, "kill and pause can't overlap, because both control the machine");
    }

    #[test]
    fn a_random_schedule_plays_faults_alone_and_mixed_until_its_time_is_over() {
        let episodes = ["kill:all", "pause:2", "loss", "clock-step"].map(|name| name.parse().unwrap()).into();
        let schedule = Schedule { episodes, random_for: Some(Duration::from_secs(200)) };
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let played: Vec<Episode> =
            (0..).map_while(|nth| schedule.next(nth, Duration::from_secs(nth as u64), &mut rng)).collect();
        assert_eq!(played.len(), 200);
        assert!((1..=3).all(|size| played.iter().any(|episode| episode.steps().len() == size)));
        assert!(played.iter().all(|episode| episode.to_string().parse().as_ref() == Ok(episode)));
    }
}
