//! Where the record of a scope lies, and what errors and the log call it.
//!
//! Uses [`coordproto::key`]. Tests: `engine/tests/engine/budget.rs`.

use std::fmt;
use std::sync::Arc;

use coordproto::answer::{BadArgument, Cause, Unknown};
use coordproto::key::{Key, KeyPrefix};
use coordproto::record::budget::Scope;

/// A program's own budget. Its total has the scope of a company, and each account that of a seat.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProgramBudget {
    pub(crate) name: String,
    pub(crate) prefix: KeyPrefix,
}

/// A scope and the key of its record.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) scope: Scope,
    pub(super) key: Key,
    program: Option<Arc<ProgramBudget>>,
}

impl Place {
    pub(super) fn new(program: Option<&Arc<ProgramBudget>>, scope: Scope) -> Result<Place, BadArgument> {
        let key = match program {
            Some(program) => {
                let key = scope.key().map_err(|error| BadArgument { what: "account", ..error })?;
                program.prefix.key(&key)
            }
            None => scope.key()?,
        };
        Ok(Place { scope, key, program: program.cloned() })
    }

    pub(super) fn org(program: Option<&Arc<ProgramBudget>>) -> Place {
        Place::new(program, Scope::Org).expect("it is made of literal bytes")
    }

    /// The place of a record that a listing of the company's has found.
    pub(super) fn of_company(scope: Scope, key: Key) -> Place {
        Place { scope, key, program: None }
    }

    pub(super) fn told(&self, op: &'static str, unknown: Unknown) -> Unknown {
        unknown.during(op, self.to_string())
    }

    pub(super) fn undecodable(&self, op: &'static str, cause: Cause) -> Unknown {
        Unknown::settled(op, self.to_string(), cause)
    }

    pub(super) fn in_doubt(&self, op: &'static str, cause: Cause) -> Unknown {
        Unknown::in_flight(op, self.to_string(), cause)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.program, &self.scope) {
            (None, scope) => scope.fmt(f),
            (Some(program), Scope::Org) => write!(f, "budget {:?}", program.name),
            (Some(program), Scope::Seat(account)) => write!(f, "account {account:?} of budget {:?}", program.name),
        }
    }
}
