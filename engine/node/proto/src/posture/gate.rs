//! Says which work a posture admits, and what the probes answer.
//!
//! Pure. The caller asks before it claims a duty or a delivery. Tests: in this file.

use super::Posture;

/// The kinds of work that [`Posture::admission`] decides on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Work {
    /// A message of a seat's inbox or of the ingress subject, before it is verified.
    Delivery,
    /// A finished sandbox run. It ends a turn that this node began, and refusing it would lose the turn.
    SandboxCompletion,
    /// A tick of the scheduler.
    ScheduleTick,
    /// A pass of the integration reconcile loop.
    IntegrationPass,
    /// Any other duty. A peer that applied the epoch may lack the role for it, so no posture stops it.
    OtherDuty,
}

/// The answer to work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Admission {
    /// Do it.
    Admit,
    /// Hand the delivery back unspent, and stop its consumer until the posture admits work again.
    Defer,
    /// Skip it before its duty is claimed. A schedule's window stays open, and the duty's lease passes to a peer.
    Skip,
}

impl Posture {
    /// Whether a node with this posture may do `work`.
    pub fn admission(self, work: Work) -> Admission {
        match work {
            _ if self.admits_work() => Admission::Admit,
            Work::Delivery => Admission::Defer,
            Work::ScheduleTick | Work::IntegrationPass => Admission::Skip,
            Work::SandboxCompletion | Work::OtherDuty => Admission::Admit,
        }
    }
}

/// The name of the log event when an integration loop stops or resumes between two passes.
pub fn integration_event(before: Posture, after: Posture) -> Option<&'static str> {
    match (before.admits_work(), after.admits_work()) {
        (true, false) => Some("integration_reconcile_shed"),
        (false, true) => Some("integration_reconcile_resumed"),
        _ => None,
    }
}

/// What the probes answer from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Whether the node is on its way out.
    pub draining: bool,
    /// Whether it serves a company.
    pub configured: bool,
    /// Its posture.
    pub posture: Posture,
    /// Why a node without the ingress role cannot work. `None` if it can, or if it has that role.
    pub idle: Option<Idle>,
}

/// Why a node cannot work for its fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// It has no connection to the fleet's broker.
    Disconnected,
    /// It is not in the fleet's list of nodes.
    Absent,
}

impl Probe {
    /// The `status` of `/health`, which is always answered with 200.
    pub fn health(self) -> &'static str {
        match self.posture {
            _ if self.draining => "shutting_down",
            _ if !self.configured => "unconfigured",
            Posture::Serve | Posture::Wait => "ok",
            posture => posture.name(),
        }
    }

    /// The `reason` of `/ready` with 503; `None` for 200.
    pub fn not_ready(self) -> Option<&'static str> {
        match self.posture {
            _ if self.draining => Some("draining"),
            _ if !self.configured => Some("unconfigured"),
            posture if !posture.is_ready() => Some(posture.name()),
            _ => self.idle.map(|idle| match idle {
                Idle::Disconnected => "broker_disconnected",
                Idle::Absent => "presence_lost",
            }),
        }
    }

    /// As [`not_ready`](Probe::not_ready), for a node that takes no traffic and whose seats may have to wait for admission.
    pub fn not_working(self, withholds_admission: bool) -> Option<&'static str> {
        self.not_ready().or_else(|| withholds_admission.then_some("admission_withheld"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_close_for_shed_and_stuck_only() {
        use Admission::{Admit, Defer, Skip};
        let works =
            [Work::Delivery, Work::SandboxCompletion, Work::ScheduleTick, Work::IntegrationPass, Work::OtherDuty];
        for posture in Posture::ALL {
            let want = match posture {
                Posture::Serve | Posture::Wait | Posture::Isolated => [Admit; 5],
                Posture::Shed | Posture::Stuck => [Defer, Admit, Skip, Skip, Admit],
            };
            assert_eq!(works.map(|work| posture.admission(work)), want, "{posture}");
        }
    }

    #[test]
    fn integration_loop_logs_only_changes() {
        let logged = |before, after| integration_event(before, after);
        assert_eq!(logged(Posture::Wait, Posture::Shed), Some("integration_reconcile_shed"));
        assert_eq!(logged(Posture::Stuck, Posture::Serve), Some("integration_reconcile_resumed"));
        assert_eq!(logged(Posture::Shed, Posture::Stuck), None);
        assert_eq!(logged(Posture::Serve, Posture::Isolated), None);
    }

    #[test]
    fn probes_name_the_drain_first_and_the_posture_last() {
        for (posture, health, reason) in [
            (Posture::Serve, "ok", None),
            (Posture::Wait, "ok", None),
            (Posture::Isolated, "isolated", None),
            (Posture::Shed, "shed", Some("shed")),
            (Posture::Stuck, "stuck", Some("stuck")),
        ] {
            let answers = |draining, configured| {
                let probe = Probe { draining, configured, posture, idle: None };
                (probe.health(), probe.not_ready())
            };
            for (idle, why) in [(Idle::Disconnected, "broker_disconnected"), (Idle::Absent, "presence_lost")] {
                let probe = Probe { draining: false, configured: true, posture, idle: Some(idle) };
                assert_eq!((probe.health(), probe.not_ready()), (health, reason.or(Some(why))));
                assert_eq!(probe.not_working(true), reason.or(Some(why)));
            }
            let probe = Probe { draining: false, configured: true, posture, idle: None };
            assert_eq!([false, true].map(|it| probe.not_working(it)), [reason, reason.or(Some("admission_withheld"))]);
            assert_eq!(answers(false, true), (health, reason));
            assert_eq!(answers(false, false), ("unconfigured", Some("unconfigured")));
            assert_eq!(answers(true, true), ("shutting_down", Some("draining")));
            assert_eq!(answers(true, false), ("shutting_down", Some("draining")));
        }
    }
}
