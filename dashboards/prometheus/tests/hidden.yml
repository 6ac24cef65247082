# Outages that name no fault, or that come and go, for `promtool test rules`. firing.yml explains the notation.
rule_files: [../alerts.yml]
evaluation_interval: 15s

tests:
  - name: the healthy fleet that the other tests change
    interval: 1m
    input_series:
      - &n1 { series: 'up{job="crewlet",instance="n1"}', values: 1x30 }
      - &n2 { series: 'up{job="crewlet",instance="n2"}', values: 1x30 }
      - &n3 { series: 'up{job="crewlet",instance="n3"}', values: 1x30 }
      - &nodes { series: 'crewlet_fleet_nodes{job="crewlet",instance="n1"}', values: 3x30 }
      - &wanted { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n1"}', values: 9x30 }
      - &letters { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n1"}', values: 0x30 }
      - &oldest { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 0x30 }
    promql_expr_test:
      - &fired
        expr: group without (alertstate, severity) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m

  - name: all nodes start while the external NATS is down
    interval: 1m
    input_series: [
      *n1, *n2, *n3,
      { series: 'crewlet_starting{job="crewlet",instance="n1"}', values: 1x30 },
      { series: 'crewlet_starting{job="crewlet",instance="n2"}', values: 1x30 },
      { series: 'crewlet_starting{job="crewlet",instance="n3"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNoQuorum",job="crewlet"}', value: 1 }

  - name: one node never reaches the external NATS
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_starting{job="crewlet",instance="n3"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNodeLost",job="crewlet",instance="n3"}', value: 1 }

  - name: a lone node takes two minutes to start
    interval: 1m
    input_series: [
      *n1, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_starting{job="crewlet",instance="n1"}', values: 0x4 1 1 0x23 },
    ]
    promql_expr_test:
      - *fired

  - name: a node starts during a restore
    interval: 1m
    input_series: [
      *n1,
      { series: 'crewlet_starting{job="crewlet",instance="n1"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="restore_unfinished"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFault",job="crewlet",kind="restore_unfinished"}', value: 1 }

  - name: a lone node crashes every three minutes
    interval: 1m
    input_series: [
      *nodes, *wanted, *letters, *oldest,
      { series: 'up{job="crewlet",instance="n1"}', values: 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 },
      { series: 'crewlet_start_time_seconds{job="crewlet",instance="n1"}', values: 1 1 stale 2 2 stale 3 3 stale 4 4 stale 5 5 stale 6 6 stale 7 7 stale 8 8 stale 9 9 stale 10 10 stale 11 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNodeLost",job="crewlet",instance="n1"}', value: 1 }

  - name: the quorum is lost for half a minute in every three
    interval: 30s
    input_series: [
      { series: 'up{job="crewlet",instance="n1"}', values: 1x60 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="no_quorum"}', values: 0x4 1 0x4 1 0x4 1 0x4 1 0x4 1 0x4 1 0x4 1 0x4 1 0x4 1 0x4 1 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="yes"}', values: 0+70x60 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="unknown"}', values: 0+30x60 },
      { series: 'crewlet_fleet_nodes{job="crewlet",instance="n1"}', values: 1x60 },
      { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n1"}', values: 9x60 },
      { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n1"}', values: 0x60 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 0x60 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletStoreUnreliable",job="crewlet"}', value: 1 }

  - name: a backlog grows under rate limits that come and go
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="keys"}', values: 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDeliveriesLate",job="crewlet"}', value: 1 }

  - name: a backlog grows while seats move again and again
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_fleet_seats_unheld{job="crewlet",instance="n1",reason="free"}', values: 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDeliveriesLate",job="crewlet"}', value: 1 }

  - name: no node can apply the company after a restart
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *letters, *oldest,
      { series: 'crewlet_fleet_seats_held{job="crewlet",instance="n1"}', values: 0x30 },
      { series: 'crewlet_posture{job="crewlet",instance="n1",posture="isolated"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletSeatsUnheld",job="crewlet"}', value: 1 }
          - { labels: '{alertname="CrewletRolloutFailed",job="crewlet"}', value: 1 }
          - { labels: '{alertname="CrewletFleetGaugesMissing",job="crewlet"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletSeatsUnheld
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: crewlet }
            exp_annotations:
              summary: Seats have no holder.
              description: 'Seats of crewlet that no node holds: all. Their deliveries wait.'
              runbook: docs/operating/runbook.md#crewletseatsunheld

  - name: a new fleet has no company
    interval: 1m
    input_series: [
      *n1, *letters, *oldest, *nodes,
      { series: 'crewlet_fleet_seats_held{job="crewlet",instance="n1"}', values: 0x30 },
      { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n1"}', values: 0x30 },
    ]
    promql_expr_test:
      - *fired
