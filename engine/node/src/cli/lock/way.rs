//! Whether `crewlet lock` asks nodes or connects to the brokers: a flag beats a variable, and `CREWLET_URL` beats `CREWLET_API`.
//!
//! Uses [`crate::cli::nats`]. Tests: `engine/node/tests/node/together/lock.rs`.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, FromArgMatches};

use crate::cli::client::{Connection, DEFAULT_API};
use crate::cli::nats;
use crate::cli::variables::{Text, path};

/// The flags that say where the lease is.
#[derive(clap::Args)]
#[group(id = "way")]
pub(super) struct Args {
    // First, because each later field takes its value out of the matches.
    #[command(flatten)]
    typed: Typed,
    // Clap does not read the variables of these two, because a bad value must not fail a call with `--url`.
    /// The address of a node's API. Repeat it for other nodes of the fleet. Default: CREWLET_API, or http://127.0.0.1:8080
    #[arg(long, value_name = "URL", value_parser = Text)]
    api: Vec<String>,
    /// The PEM file of the authority that signed the nodes' certificates. Default: CREWLET_API_CA, or the system's authorities
    #[arg(long, value_name = "FILE", value_parser = path())]
    api_ca: Option<PathBuf>,
    /// The URL of the NATS servers, as `crewlet broker` prints it. With it, no node is asked.
    #[arg(long, env = "CREWLET_URL", hide_env_values = true, value_parser = Text)]
    url: Option<String>,
    #[command(flatten)]
    nats: nats::Args,
}

pub(super) enum Way {
    Nodes(Vec<Connection>),
    Brokers(String, Box<nats::Args>),
}

impl Args {
    /// Refuses a flag of the other way: without its effect, two callers might hold leases in different places.
    pub(super) fn choose(self) -> Result<Way, String> {
        let Args { typed, api, api_ca, url, nats } = self;
        if typed.has("url") && !api.is_empty() {
            return Err("give --api or --url, not both".to_owned());
        }
        if let Some(url) = url.filter(|_| api.is_empty()) {
            return match api_ca {
                Some(_) => Err("--api-ca is for --api; with --url or CREWLET_URL, use --ca".to_owned()),
                None => Ok(Way::Brokers(url, Box::new(nats))),
            };
        }
        let of_nats = <nats::Args as clap::Args>::augment_args(Command::new("nats"));
        if let Some(flag) = of_nats.get_arguments().find(|flag| typed.has(flag.get_id().as_str())) {
            let flag = flag.get_id().as_str().replace('_', "-");
            return Err(format!("--{flag} is for a NATS: it needs --url or CREWLET_URL, and no --api"));
        }
        let variable = |name| engine::input::variable(name).map_err(|error| error.to_string());
        let api =
            if api.is_empty() { vec![variable("CREWLET_API")?.unwrap_or_else(|| DEFAULT_API.to_owned())] } else { api };
        let api_ca = match api_ca {
            Some(file) => Some(file),
            None => variable("CREWLET_API_CA")?.map(PathBuf::from),
        };
        Ok(Way::Nodes(api.into_iter().map(|api| Connection::to(api, api_ca.clone())).collect()))
    }
}

/// The arguments whose values come from the command line. It declares no flag.
struct Typed(Vec<String>);

impl Typed {
    fn has(&self, id: &str) -> bool {
        self.0.iter().any(|typed| typed == id)
    }
}

impl FromArgMatches for Typed {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Typed, clap::Error> {
        let typed = matches.ids().filter(|id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine));
        Ok(Typed(typed.map(ToString::to_string).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Typed::from_arg_matches(matches)?;
        Ok(())
    }
}

impl clap::Args for Typed {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
