# Causes on client nodes, which are not scraped, for `promtool test rules`. firing.yml explains the notation.
rule_files: [../alerts.yml]
evaluation_interval: 15s

tests:
  - name: the healthy fleet that the other tests change
    interval: 1m
    input_series:
      - &n1 { series: 'up{job="crewlet",instance="n1"}', values: 1x30 }
      - &n2 { series: 'up{job="crewlet",instance="n2"}', values: 1x30 }
      - &n3 { series: 'up{job="crewlet",instance="n3"}', values: 1x30 }
      - &nodes { series: 'crewlet_fleet_nodes{job="crewlet",instance="n1"}', values: 9x30 }
      - &wanted { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n1"}', values: 9x30 }
      - &letters { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n1"}', values: 0x30 }
      - &oldest { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 0x30 }
      - { series: 'crewlet_fleet_seats_waiting{job="crewlet",instance="n1",reason="keys"}', values: 0x30 }
      - { series: 'crewlet_fleet_posture_nodes{job="crewlet",instance="n1",posture="serve"}', values: 9x30 }
      - { series: 'crewlet_fleet_posture_nodes{job="crewlet",instance="n1",posture="stuck"}', values: 0x30 }
      - { series: 'crewlet_fleet_fault_nodes{job="crewlet",instance="n1",kind="key_missing"}', values: 0x30 }
    promql_expr_test:
      - &fired
        expr: group without (alertstate, severity) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m

  - name: seats of a member and of clients are blocked, and each counts once
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="keys"}', values: 1x30 },
      { series: 'crewlet_fleet_seats_waiting{job="crewlet",instance="n1",reason="keys"}', values: 7x30 },
    ]
    alert_rule_test:
      - alertname: CrewletSeatsBlocked
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: crewlet, reason: keys }
            exp_annotations:
              summary: Seats cannot call their provider.
              description: 'Seats of crewlet that wait with the reason keys: 7.'
              runbook: docs/operating/runbook.md#crewletseatsblocked

  - name: a seat of a client waits for its own budget
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_fleet_seats_waiting{job="crewlet",instance="n1",reason="budget"}', values: 1x30 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test: [*fired]

  - name: clients cannot apply a revision, and report faults
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_fleet_posture_nodes{job="crewlet",instance="n1",posture="stuck"}', values: 6x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="key_missing"}', values: 0x30 },
      { series: 'crewlet_fleet_fault_nodes{job="crewlet",instance="n1",kind="key_missing"}', values: 1x30 },
      { series: 'crewlet_fleet_fault_nodes{job="crewlet",instance="n1",kind="clock_offset"}', values: 1x30 },
      { series: 'crewlet_fleet_fault_nodes{job="crewlet",instance="n1",kind="certificate_expiring"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletRolloutFailed",job="crewlet"}', value: 1 }
          - { labels: '{alertname="CrewletFault",job="crewlet",kind="key_missing"}', value: 1 }
          - { labels: '{alertname="CrewletClockOffset",job="crewlet"}', value: 1 }
          - { labels: '{alertname="CrewletCertificate",job="crewlet",kind="certificate_expiring"}', value: 1 }

  - name: the fleet's gauge shows a member's certificate for a minute after its renewal
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="certificate_expiring"}', values: 1x10 0x19 },
      { series: 'crewlet_fleet_fault_nodes{job="crewlet",instance="n1",kind="certificate_expiring"}', values: 0 1x10 0x18 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletCertificate",job="crewlet",instance="n2",kind="certificate_expiring"}', value: 1 }

  - name: a client with an id has died
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="node_silent"}', values: 0x4 1x10 0x14 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNodeLost",job="crewlet"}', value: 1 }

  - name: a client of a pool has died, and the fleet soon forgets it
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="node_silent"}', values: 0x4 1 0x24 },
    ]
    promql_expr_test: [*fired]
