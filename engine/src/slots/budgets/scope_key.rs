//! The key of a scope's record, and the scope's name in errors and in the log.
//!
//! Uses [`coordproto::key`]. Tests: `engine/tests/engine/budget.rs`.

use std::fmt;
use std::sync::Arc;

use coordproto::answer::{BadArgument, Cause, Unknown};
use coordproto::key::{Key, KeyPrefix};
use coordproto::record::budget::BudgetScope;

/// A program's own budget. Its total has the scope of a company, and each account that of a seat.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProgramBudget {
    pub(crate) name: String,
    pub(crate) prefix: KeyPrefix,
}

/// A scope and the key of its record.
#[derive(Clone)]
pub(super) struct ScopeKey {
    pub(super) scope: BudgetScope,
    pub(super) key: Key,
    /// `None` for a scope of the company's budgets.
    program: Option<Arc<ProgramBudget>>,
}

impl ScopeKey {
    pub(super) fn new(program: Option<&Arc<ProgramBudget>>, scope: BudgetScope) -> Result<ScopeKey, BadArgument> {
        let key = match program {
            Some(program) => {
                let key = scope.key().map_err(|error| BadArgument { what: "account", ..error })?;
                program.prefix.key(&key)
            }
            None => scope.key()?,
        };
        Ok(ScopeKey { scope, key, program: program.cloned() })
    }

    pub(super) fn org(program: Option<&Arc<ProgramBudget>>) -> ScopeKey {
        ScopeKey::new(program, BudgetScope::Org).expect("it is made of literal bytes")
    }

    /// For a record in a listing of the company's budgets, whose key is known already.
    pub(super) fn of_company(scope: BudgetScope, key: Key) -> ScopeKey {
        ScopeKey { scope, key, program: None }
    }

    /// Puts the operation and this scope into an error, in place of the record's key.
    pub(super) fn name_error(&self, op: &'static str, unknown: Unknown) -> Unknown {
        unknown.during(op, self.to_string())
    }

    pub(super) fn undecodable(&self, op: &'static str, cause: Cause) -> Unknown {
        Unknown::settled(op, self.to_string(), cause)
    }

    pub(super) fn in_doubt(&self, op: &'static str, cause: Cause) -> Unknown {
        Unknown::in_flight(op, self.to_string(), cause)
    }
}

impl fmt::Display for ScopeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.program, &self.scope) {
            (None, scope) => scope.fmt(f),
            (Some(program), BudgetScope::Org) => write!(f, "budget {:?}", program.name),
            (Some(program), BudgetScope::Seat(account)) => {
                write!(f, "account {account:?} of budget {:?}", program.name)
            }
        }
    }
}
