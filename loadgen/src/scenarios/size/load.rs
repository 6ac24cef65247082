//! Chooses what the seats of a search do: the work of real nodes, or a synthetic load.
//!
//! Uses the run's service levels. Tests: at the end of this file.

use clap::ValueEnum;
use coordproto::answer::BadArgument;
use serde::Serialize;

use super::{Load, SizeArgs};
use crate::results::slo::Slo;

/// The operations that real nodes let the generator measure.
pub(super) const OPS_OF_NODES: [&str; 3] = ["renew", "send", "deliver"];

/// The values of `--load`. The report has the one that ran as `params.load`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Work {
    Nodes,
    Mix,
    Heartbeats,
}

impl Work {
    /// The load to run. Where real nodes cannot run, the default is the mix, and the text says why.
    pub(super) fn choose(
        asked: Option<Work>,
        has_own_brokers: bool,
        slos: &[Slo],
    ) -> Result<(Work, Option<String>), BadArgument> {
        let unmeasured = slos.iter().find(|slo| !OPS_OF_NODES.contains(&&*slo.operation));
        let obstacle = match unmeasured {
            _ if !cfg!(feature = "rollout") => Some("real nodes need a build with --features rollout".to_owned()),
            _ if !has_own_brokers => Some("real nodes would replace the company on the brokers at --url".to_owned()),
            Some(slo) => Some(format!("real nodes have no operation `{}` for --slo", slo.operation)),
            None => None,
        };
        match (asked, obstacle) {
            (Some(Work::Nodes), Some(obstacle)) => Err(BadArgument::new("--load", "nodes", obstacle)),
            (Some(asked), _) => Ok((asked, None)),
            (None, None) => Ok((Work::Nodes, None)),
            (None, obstacle) => Ok((Work::Mix, obstacle)),
        }
    }

    /// The flags that this load does not read.
    pub(super) fn void_flags(self, args: &SizeArgs) -> impl Iterator<Item = &'static str> {
        let nodes =
            (args.nodes.is_some() && self != Work::Nodes).then_some("--nodes has an effect only with --load nodes");
        let turns = (args.turns.is_some() && self == Work::Heartbeats)
            .then_some("--turns has no effect with --load heartbeats");
        nodes.into_iter().chain(turns)
    }

    /// Whether seats have turns, for [`super::Sizing`].
    pub(super) fn load(self) -> Load {
        if self == Work::Heartbeats { Load::Heartbeats } else { Load::Mix }
    }

    /// What the sentence says after the number of seats.
    pub(super) fn words(self) -> &'static str {
        match self {
            Work::Nodes => "",
            Work::Mix => " with simulated turns",
            Work::Heartbeats => " with heartbeats alone",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(asked: Option<Work>, has_own_brokers: bool, slo: &str) -> Result<(Work, bool), BadArgument> {
        Work::choose(asked, has_own_brokers, &[slo.parse().unwrap()]).map(|(work, why)| (work, why.is_some()))
    }

    #[test]
    fn flag_that_a_load_does_not_read_is_named() {
        let args = crate::cli::tests::parse::<SizeArgs>("--nodes 5 --turns 1/m").unwrap();
        let void = |work: Work| work.void_flags(&args).map(|text| &text[..7]).collect::<Vec<_>>().join(" ");
        assert_eq!([Work::Nodes, Work::Mix, Work::Heartbeats].map(void), ["", "--nodes", "--nodes --turns"]);
    }

    #[test]
    fn default_is_real_nodes_in_a_build_that_has_them() {
        let expected = if cfg!(feature = "rollout") { (Work::Nodes, false) } else { (Work::Mix, true) };
        assert_eq!(choose(None, true, "deliver.p99<1s").unwrap(), expected);
    }

    #[test]
    fn nodes_on_other_brokers_or_with_a_level_of_the_mix_do_not_run() {
        for (has_own_brokers, slo) in [(false, "renew.p99<50ms"), (true, "budgets/charge.p99<1s")] {
            assert_eq!(choose(None, has_own_brokers, slo).unwrap(), (Work::Mix, true), "{slo}");
            assert!(choose(Some(Work::Nodes), has_own_brokers, slo).is_err(), "{slo}");
            assert_eq!(choose(Some(Work::Mix), has_own_brokers, slo).unwrap(), (Work::Mix, false), "{slo}");
        }
    }
}
