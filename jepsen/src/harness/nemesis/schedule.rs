//! Which faults the nemesis plays, and in which order.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use rand::Rng;
use rand::seq::IndexedRandom;

use super::Fault;

/// Faults that overlap, written as `kill+loss`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode(Vec<Fault>);

impl Episode {
    /// # Errors
    /// Two of the faults can't overlap.
    pub fn new(faults: Vec<Fault>) -> Result<Episode, String> {
        for (nth, first) in faults.iter().enumerate() {
            if let Some(second) = faults[nth + 1..].iter().find(|second| second.layer() == first.layer()) {
                let layer = format!("{:?}", first.layer()).to_lowercase();
                return Err(format!("{first} and {second} can't overlap, because both control the {layer}"));
            }
        }
        Ok(Episode(faults))
    }

    pub fn faults(&self) -> &[Fault] {
        &self.0
    }

    /// The episode without the faults that `keep` rejects; `None` if none is left.
    pub fn filter(mut self, keep: impl FnMut(&Fault) -> bool) -> Option<Episode> {
        self.0.retain(keep);
        (!self.0.is_empty()).then_some(self)
    }
}

impl FromStr for Episode {
    type Err = String;

    fn from_str(text: &str) -> Result<Episode, String> {
        let parse = |name| {
            Fault::from_str(name, false).map_err(|_| {
                let known: Vec<String> = Fault::value_variants().iter().map(Fault::to_string).collect();
                format!("there is no fault {name:?}; the faults are {}", known.join(", "))
            })
        };
        Episode::new(text.split('+').map(parse).collect::<Result<_, _>>()?)
    }
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(Fault::to_string).collect::<Vec<_>>().join("+"))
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
        self.episodes.iter().flat_map(|episode| episode.faults()).copied()
    }

    /// The episode that follows `played` others, which took `elapsed`.
    pub(super) fn next(&self, played: usize, elapsed: Duration, rng: &mut impl Rng) -> Option<Episode> {
        let Some(duration) = self.random_for else { return self.episodes.get(played).cloned() };
        if elapsed >= duration {
            return None;
        }
        let mut episode = self.episodes.choose(rng)?.clone();
        for _ in 0..rng.random_range(0..3) {
            let mixed = [episode.faults(), self.episodes.choose(rng)?.faults()].concat();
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
        assert_eq!("kill+loss".parse::<Episode>().unwrap().faults(), [Fault::Kill, Fault::Loss]);
        assert!("kill+flood".parse::<Episode>().unwrap_err().starts_with("there is no fault \"flood\""));
        let overlap = "kill+pause".parse::<Episode>().unwrap_err();
        assert_eq!(overlap, "kill and pause can't overlap, because both control the machine");
    }

    #[test]
    fn a_random_schedule_plays_faults_alone_and_mixed_until_its_time_is_over() {
        let episodes = ["kill", "pause", "loss", "clock-step"].map(|name| name.parse().unwrap()).into();
        let schedule = Schedule { episodes, random_for: Some(Duration::from_secs(200)) };
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let played: Vec<Episode> =
            (0..).map_while(|nth| schedule.next(nth, Duration::from_secs(nth as u64), &mut rng)).collect();
        assert_eq!(played.len(), 200);
        assert!((1..=3).all(|size| played.iter().any(|episode| episode.faults().len() == size)));
        assert!(played.iter().all(|episode| episode.to_string().parse().as_ref() == Ok(episode)));
    }
}
