# Near misses, for `promtool test rules`: no alert fires.
#
# A series has one value a minute. `1x9` is ten times 1, `_x5` five missing samples, and `stale` the end of a series.
# `*fired` lists every alert that has fired in the 30 minutes.
rule_files: [../alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy fleet beside a job of another program
    interval: 1m
    input_series:
      - &n1 { series: 'up{job="crewlet",instance="n1"}', values: 1x30 }
      - &n2 { series: 'up{job="crewlet",instance="n2"}', values: 1x30 }
      - &n3 { series: 'up{job="crewlet",instance="n3"}', values: 1x30 }
      - &nodes { series: 'crewlet_fleet_nodes{job="crewlet",instance="n1"}', values: 3x30 }
      - &wanted { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n1"}', values: 9x30 }
      - &letters { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n1"}', values: 0x30 }
      - &oldest { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 0x30 }
      - { series: 'crewlet_faults{job="crewlet",instance="n1",kind="no_quorum"}', values: 0x30 }
      - { series: 'crewlet_posture{job="crewlet",instance="n1",posture="stuck"}', values: 0x30 }
      - { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="keys"}', values: 0x30 }
      - { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="unknown"}', values: 0x30 }
      - { series: 'up{job="postgres",instance="db"}', values: 0x30 }
    promql_expr_test:
      - &fired
        expr: group without (alertstate, severity) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m

  - name: a rolling restart, with three minutes for each node
    interval: 1m
    input_series: [
      *nodes, *wanted, *letters, *oldest,
      { series: 'up{job="crewlet",instance="n1"}', values: 1 0x2 1x26 },
      { series: 'up{job="crewlet",instance="n2"}', values: 1x3 0x2 1x23 },
      { series: 'up{job="crewlet",instance="n3"}', values: 1x6 0x2 1x20 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="member_unreachable"}', values: 0 1x2 stale _x2 1x3 0x19 },
      { series: 'crewlet_faults{job="crewlet",instance="n3",kind="member_unreachable"}', values: 0 1x5 stale _x2 0x20 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="no_quorum"}', values: _x4 1 0x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="broker_down"}', values: _x7 1 0x22 },
      { series: 'crewlet_fleet_seats_unheld{job="crewlet",instance="n3",reason="free"}', values: 0 3 0 0 3 0 0 3 0x22 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="yes"}', values: 0+100x30 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="unknown"}', values: 0 20 20 20 40 40 40 60x23 },
    ]
    promql_expr_test: [*fired]

  - name: a lone node restarts
    interval: 1m
    input_series: [
      *nodes, *wanted, *letters, *oldest,
      { series: 'up{job="crewlet",instance="n1"}', values: 1x4 0x1 1x23 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="broker_down"}', values: 0x4 stale _ 0x23 },
    ]
    promql_expr_test: [*fired]

  - name: the brokers elect a leader
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="no_quorum"}', values: 0x4 1 0x24 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="no_quorum"}', values: 0x4 1 0x24 },
      { series: 'crewlet_faults{job="crewlet",instance="n3",kind="no_quorum"}', values: 0x4 1 0x24 },
    ]
    promql_expr_test: [*fired]

  - name: a ceiling is too low for a moment
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n1",period="day"}', values: 95x30 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n1",period="day"}', values: 200x4 100 200x24 },
    ]
    promql_expr_test: [*fired]

  - name: a healthy rollout adds seats
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_posture{job="crewlet",instance="n1",posture="wait"}', values: 0x4 1 0x24 },
      { series: 'crewlet_posture{job="crewlet",instance="n2",posture="wait"}', values: 0x4 1 1 0x23 },
      { series: 'crewlet_fleet_seats_unheld{job="crewlet",instance="n1",reason="free"}', values: 0x4 40 10 0x23 },
    ]
    promql_expr_test: [*fired]

  - name: a bad revision is undone after three minutes
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_posture{job="crewlet",instance="n1",posture="isolated"}', values: 0x4 1x2 0x22 },
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n2",reason="configuration"}', values: 0x4 2x2 0x22 },
    ]
    promql_expr_test: [*fired]

  - name: the duty moves, with a gap and then with two holders
    interval: 1m
    input_series: [
      *n1, *n2, *n3,
      { series: 'crewlet_fleet_nodes{job="crewlet",instance="n1"}', values: 3x4 stale _x12 3x12 },
      { series: 'crewlet_fleet_nodes{job="crewlet",instance="n2"}', values: _x7 3x23 },
      { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n2"}', values: 9x30 },
      { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n2"}', values: 0x30 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n2"}', values: 0x30 },
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n1",period="day"}', values: 50x4 stale _x12 50x12 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n1",period="day"}', values: 100x4 stale _x12 100x12 },
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n2",period="day"}', values: _x7 50x23 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n2",period="day"}', values: _x7 100x23 },
    ]
    promql_expr_test: [*fired]

  - name: a budget below nine tenths, and one without a ceiling
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n1",period="day"}', values: 89x30 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n1",period="day"}', values: 100x30 },
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n1",period="month"}', values: 5000x30 },
    ]
    promql_expr_test: [*fired]

  - name: a seat's own budget is spent, and its deliveries wait for the next day
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="budget"}', values: 1x30 },
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n1",period="day"}', values: 50x30 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n1",period="day"}', values: 100x30 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test: [*fired]

  - name: a short outage, a rate limit, and a paused seat
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="outage"}', values: 0 5x3 0x25 },
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="keys"}', values: 0x9 5 5 0x18 },
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="seat"}', values: 1x30 },
    ]
    promql_expr_test: [*fired]

  - name: one write error, which a restart of the broker repairs
    interval: 15s
    input_series: [
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="disk"}', values: 0x20 1 1 0x97 },
      { series: 'up{job="crewlet",instance="n1"}', values: 1x120 },
      { series: 'up{job="crewlet",instance="n2"}', values: 1x120 },
      { series: 'up{job="crewlet",instance="n3"}', values: 1x120 },
      { series: 'crewlet_fleet_nodes{job="crewlet",instance="n1"}', values: 3x120 },
      { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n1"}', values: 9x120 },
      { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n1"}', values: 0x120 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 0x120 },
    ]
    promql_expr_test: [*fired]

  - name: a cluster grows, and its new member catches up
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="members_differ"}', values: 0 1x7 0x21 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="replica_behind"}', values: 0x4 1x7 0x17 },
    ]
    promql_expr_test: [*fired]

  - name: a few unknown answers, a backlog that moves, and a dead letter that is replayed
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted,
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="yes"}', values: 0+960x30 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="unknown"}', values: 0+40x30 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 850x30 },
      { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n1"}', values: 0 1x7 0x21 },
    ]
    promql_expr_test: [*fired]
