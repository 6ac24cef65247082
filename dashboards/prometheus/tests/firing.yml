# Faults, for `promtool test rules`: each cause fires one alert.
#
# A series has one value a minute. `1x9` is ten times 1, `_x5` five missing samples, and `stale` the end of a series.
# `*fired` lists every alert that has fired in the 30 minutes, so each test also shows that no other alert fires.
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
      - { series: 'crewlet_faults{job="crewlet",instance="n1",kind="no_quorum"}', values: 0x30 }
      - { series: 'crewlet_posture{job="crewlet",instance="n1",posture="stuck"}', values: 0x30 }
      - { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="keys"}', values: 0x30 }
      - { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="unknown"}', values: 0x30 }
      - { series: 'up{job="postgres",instance="db"}', values: 0x30 }
    promql_expr_test:
      - &fired
        expr: group without (alertstate, severity) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 30m

  - name: no node answers
    interval: 1m
    input_series: [
      { series: 'up{job="crewlet",instance="n1"}', values: 1x4 0x25 },
      { series: 'up{job="crewlet",instance="n2"}', values: 1x4 0x25 },
      { series: 'up{job="crewlet",instance="n3"}', values: 1x4 0x25 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFleetDown",job="crewlet"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletFleetDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: crewlet }
            exp_annotations:
              summary: No node of the fleet answers Prometheus.
              description: 'The nodes of crewlet are down, or Prometheus cannot reach them.'
              runbook: docs/operating/runbook.md#crewletfleetdown

  - name: service discovery removes every target
    interval: 1m
    input_series: [
      { series: 'up{job="crewlet",instance="n1"}', values: 1x4 stale },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFleetDown",job="crewlet"}', value: 1 }

  - name: no job has the name
    interval: 1m
    input_series: [
      { series: 'up{job="agents",instance="n1"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFleetDown"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletFleetDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No node of the fleet answers Prometheus.
              description: 'No job with "crewlet" in its name has a target.'
              runbook: docs/operating/runbook.md#crewletfleetdown

  - name: two of three members are down
    interval: 1m
    input_series: [
      *n1,
      { series: 'up{job="crewlet",instance="n2"}', values: 1x4 0x25 },
      { series: 'up{job="crewlet",instance="n3"}', values: 1x4 0x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="no_quorum"}', values: 0x4 1x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="member_unreachable"}', values: 0x4 2x25 },
      { series: 'crewlet_fleet_nodes{job="crewlet",instance="n1"}', values: 3x4 stale },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="unknown"}', values: 0x4 0+100x25 },
      { series: 'crewlet_posture{job="crewlet",instance="n1",posture="stuck"}', values: 0x4 1x25 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNoQuorum",job="crewlet"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletNoQuorum
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: crewlet }
            exp_annotations:
              summary: The fleet cannot use its store.
              description: 'Most nodes of crewlet that answer have no quorum or no broker. Their seats stop.'
              runbook: docs/operating/runbook.md#crewletnoquorum

  - name: two of three nodes have noticed the lost quorum
    interval: 1m
    input_series: [
      *n1, *n2, *n3,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="no_quorum"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="no_quorum"}', values: 1x30 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n3",answer="unknown"}', values: 0+100x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNoQuorum",job="crewlet"}', value: 1 }

  - name: no node reaches the external NATS
    interval: 1m
    input_series: [
      *n1, *n2, *n3,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="broker_down"}', values: 0x4 1x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="broker_down"}', values: 0x4 1x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n3",kind="broker_down"}', values: 0x4 1x25 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNoQuorum",job="crewlet"}', value: 1 }

  - name: a member's disk is full
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n3",kind="disk"}', values: 0x4 1x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n3",kind="broker_down"}', values: 0x4 1x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="replica_behind"}', values: 0x4 1x25 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="yes"}', values: 0+100x30 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n3",answer="unknown"}', values: 0+100x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDiskFault",job="crewlet",instance="n3",kind="disk"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletDiskFault
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: crewlet, instance: n3, kind: disk }
            exp_annotations:
              summary: A broker's disk is full, refuses writes, or has damaged records.
              description: 'n3 of crewlet has the fault disk.'
              runbook: docs/operating/runbook.md#crewletdiskfault

  - name: a lone node's disk stays full, and its broker restarts again and again
    interval: 15s
    input_series: [
      { series: 'up{job="crewlet",instance="n1"}', values: 1x120 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="disk"}', values: 0 1x3 0 1x3 0 1x3 0 1x3 0 1x3 0 1x3 0x89 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="broker_down"}', values: 0 1x28 0x90 },
      { series: 'crewlet_fleet_nodes{job="crewlet",instance="n1"}', values: _x30 1x90 },
      { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n1"}', values: 9x120 },
      { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n1"}', values: 0x120 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 0x120 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDiskFault",job="crewlet",instance="n1",kind="disk"}', value: 1 }

  - name: a store is damaged
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="store_damaged"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="broker_down"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="member_unreachable"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDiskFault",job="crewlet",instance="n2",kind="store_damaged"}', value: 1 }

  - name: the external NATS refuses the writes of all nodes
    interval: 1m
    input_series: [
      *n1, *n2, *n3,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="write_refused"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="write_refused"}', values: 1x30 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="unknown"}', values: 0+100x30 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDiskFault",job="crewlet",kind="write_refused"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletDiskFault
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: crewlet, kind: write_refused }
            exp_annotations:
              summary: A broker's disk is full, refuses writes, or has damaged records.
              description: 'The external NATS of crewlet has the fault write_refused.'
              runbook: docs/operating/runbook.md#crewletdiskfault

  - name: no node may hold two seats, while the duty moves
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_fleet_seats_unheld{job="crewlet",instance="n1",reason="unplaceable"}', values: 2x14 stale _x11 2x3 },
      { series: 'crewlet_fleet_seats_unheld{job="crewlet",instance="n2",reason="unplaceable"}', values: _x16 2x14 },
      { series: 'crewlet_fleet_seats_unheld{job="crewlet",instance="n2",reason="free"}', values: _x16 1x14 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletSeatsUnheld",job="crewlet"}', value: 1 }
      # It has fired at each evaluation since minute 5.
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[1499s]) == 100)
        eval_time: 30m
        exp_samples: [{ labels: '{}', value: 1 }]
    alert_rule_test:
      - alertname: CrewletSeatsUnheld
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: crewlet }
            exp_annotations:
              summary: Seats have no holder.
              description: 'Seats of crewlet that no node holds: 3. Their deliveries wait.'
              runbook: docs/operating/runbook.md#crewletseatsunheld

  - name: a wrong model blocks seats on two nodes
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="configuration"}', values: 2x30 },
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n2",reason="configuration"}', values: 3x30 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletSeatsBlocked",job="crewlet",reason="configuration"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletSeatsBlocked
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: crewlet, reason: configuration }
            exp_annotations:
              summary: Seats cannot call their provider.
              description: 'Seats of crewlet that wait with the reason configuration: 5.'
              runbook: docs/operating/runbook.md#crewletseatsblocked

  - name: a blocked seat moves to another node
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="keys"}', values: 1x14 0x15 },
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n2",reason="keys"}', values: 0x15 1x14 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletSeatsBlocked",job="crewlet",reason="keys"}', value: 1 }
      # It has fired at each evaluation since minute 5.
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[1499s]) == 100)
        eval_time: 30m
        exp_samples: [{ labels: '{}', value: 1 }]

  - name: the provider stays away
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="outage"}', values: 4x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletSeatsBlocked",job="crewlet",reason="outage"}', value: 1 }

  - name: one member is down
    interval: 1m
    input_series: [
      *n1, *n2, *nodes, *wanted, *letters, *oldest,
      { series: 'up{job="crewlet",instance="n3"}', values: 1x4 0x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="member_unreachable"}', values: 0x4 1x25 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="node_silent"}', values: 0x4 1x25 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNodeLost",job="crewlet",instance="n3"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletNodeLost
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet, instance: n3 }
            exp_annotations:
              summary: A node is down, cut off from its fleet, or keeps restarting.
              description: 'n3 of crewlet does not answer Prometheus, does not reach the store, or keeps restarting.'
              runbook: docs/operating/runbook.md#crewletnodelost

  - name: one node is cut off
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n3",kind="no_quorum"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n3",kind="member_unreachable"}', values: 2x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="member_unreachable"}', values: 1x30 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="yes"}', values: 0+100x30 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n3",answer="unknown"}', values: 0+100x30 },
      { series: 'crewlet_posture{job="crewlet",instance="n3",posture="stuck"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNodeLost",job="crewlet",instance="n3"}', value: 1 }

  - name: a certificate expires soon
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="certificate_expiring"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletCertificate",job="crewlet",instance="n2",kind="certificate_expiring"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletCertificate
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet, instance: n2, kind: certificate_expiring }
            exp_annotations:
              summary: A certificate expires soon, or cannot work.
              description: n2 has the fault certificate_expiring.
              runbook: docs/operating/runbook.md#crewletcertificate

  - name: scheduled backups have stopped
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_backup_interval_seconds{job="crewlet",instance="n2"}', values: 3600x30 },
      { series: 'crewlet_fleet_last_backup_age_seconds{job="crewlet",instance="n2"}', values: 7200+60x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletBackupOld",job="crewlet"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletBackupOld
        eval_time: 17m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet }
            exp_annotations:
              summary: Scheduled backups have stopped.
              description: The newest backup of crewlet is older than two intervals.
              runbook: docs/operating/runbook.md#crewletbackupold

  - name: a clock is wrong
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="clock_offset"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletClockOffset",job="crewlet"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletClockOffset
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet }
            exp_annotations:
              summary: A clock is wrong.
              description: "A host of crewlet is more than 500 ms from the members' time."
              runbook: docs/operating/runbook.md#crewletclockoffset

  - name: a member cannot verify its store
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="store_unverified"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFault",job="crewlet",kind="store_unverified"}', value: 1 }

  - name: two members have no link
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="route_missing"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n3",kind="route_missing"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFault",job="crewlet",kind="route_missing"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletFault
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet, kind: route_missing }
            exp_annotations:
              summary: A fault does not end by itself.
              description: 'Nodes of crewlet report the fault route_missing.'
              runbook: docs/operating/runbook.md#crewletfault

  - name: a member is down that Prometheus does not scrape
    interval: 1m
    input_series: [
      *n1, *n2, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="member_unreachable"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n2",kind="member_unreachable"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="node_silent"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFault",job="crewlet",kind="member_unreachable"}', value: 1 }

  - name: a restore has not ended
    interval: 1m
    input_series: [
      *n1, *n2, *n3,
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="restore_unfinished"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFault",job="crewlet",kind="restore_unfinished"}', value: 1 }

  - name: the brokers are overloaded
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n1",answer="yes"}', values: 0+900x30 },
      { series: 'crewlet_store_operations_total{job="crewlet",instance="n2",answer="unknown"}', values: 0+100x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletStoreUnreliable",job="crewlet"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletStoreUnreliable
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet }
            exp_annotations:
              summary: Many operations of the store end as unknown.
              description: '10% of the operations of crewlet get no trustworthy answer.'
              runbook: docs/operating/runbook.md#crewletstoreunreliable

  - name: two nodes cannot apply a revision
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_posture{job="crewlet",instance="n2",posture="shed"}', values: 1 1 0x28 },
      { series: 'crewlet_posture{job="crewlet",instance="n2",posture="stuck"}', values: 0 0 1x28 },
      { series: 'crewlet_posture{job="crewlet",instance="n3",posture="stuck"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletRolloutFailed",job="crewlet"}', value: 1 }
      # It has fired at each evaluation since minute 5.
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[1499s]) == 100)
        eval_time: 30m
        exp_samples: [{ labels: '{}', value: 1 }]
    alert_rule_test:
      - alertname: CrewletRolloutFailed
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet }
            exp_annotations:
              summary: Nodes cannot apply the active configuration.
              description: 'Nodes of crewlet that have not applied the current epoch: 2.'
              runbook: docs/operating/runbook.md#crewletrolloutfailed

  - name: the budget is nearly spent, while the duty moves
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n1",period="day"}', values: 95x14 stale },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n1",period="day"}', values: 100x14 stale },
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n2",period="day"}', values: _x16 95x14 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n2",period="day"}', values: _x16 100x14 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletBudgetNearlySpent",job="crewlet",period="day"}', value: 1 }
      # It has fired at each evaluation since minute 1.
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[1739s]) == 116)
        eval_time: 30m
        exp_samples: [{ labels: '{}', value: 1 }]
    alert_rule_test:
      - alertname: CrewletBudgetNearlySpent
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet, period: day }
            exp_annotations:
              summary: The company's budget is nearly spent.
              description: 'crewlet has spent 95% of its tokens for this day.'
              runbook: docs/operating/runbook.md#crewletbudgetnearlyspent

  - name: the nodes cannot keep up, and one reading fails
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 960+60x14 stale 1920+60x14 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDeliveriesLate",job="crewlet"}', value: 1 }
      # It has fired at each evaluation since minute 10.
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[1199s]) == 80)
        eval_time: 30m
        exp_samples: [{ labels: '{}', value: 1 }]
    alert_rule_test:
      - alertname: CrewletDeliveriesLate
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet }
            exp_annotations:
              summary: Deliveries wait too long.
              description: 'The oldest delivery of crewlet has waited 46m 0s.'
              runbook: docs/operating/runbook.md#crewletdeliverieslate

  - name: dead letters stay, while the duty moves
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *oldest,
      { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n1"}', values: 2x14 stale },
      { series: 'crewlet_fleet_dead_letters{job="crewlet",instance="n2"}', values: _x16 2x14 },
      { series: 'crewlet_fleet_nodes{job="crewlet",instance="n2"}', values: 3x30 },
      { series: 'crewlet_fleet_seats_wanted{job="crewlet",instance="n2"}', values: 9x30 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n2"}', values: 0x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDeadLetters",job="crewlet"}', value: 1 }
      # It has fired at each evaluation since minute 10.
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[1199s]) == 80)
        eval_time: 30m
        exp_samples: [{ labels: '{}', value: 1 }]
    alert_rule_test:
      - alertname: CrewletDeadLetters
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet }
            exp_annotations:
              summary: The fleet has given deliveries up.
              description: 'Dead letters of crewlet: 2. They expire unless you replay them.'
              runbook: docs/operating/runbook.md#crewletdeadletters

  - name: no node exports the gauges
    interval: 1m
    input_series: [
      *n1, *n2, *n3,
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFleetGaugesMissing",job="crewlet"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletFleetGaugesMissing
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet }
            exp_annotations:
              summary: No node exports the gauges of the whole fleet.
              description: 'Alerts about the seats, the deliveries and the budget of crewlet cannot fire.'
              runbook: docs/operating/runbook.md#crewletfleetgaugesmissing

  - name: one part of the reading stays unknown
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFleetGaugesMissing",job="crewlet"}', value: 1 }

  # A second alert has a cause of its own, or says that it got worse.

  - name: the company's budget runs out
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n1",period="day"}', values: 95x9 101x20 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n1",period="day"}', values: 100x30 },
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="budget"}', values: 0x9 4x20 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletBudgetNearlySpent",job="crewlet",period="day"}', value: 1 }
          - { labels: '{alertname="CrewletSeatsBlocked",job="crewlet",reason="budget"}', value: 1 }

  - name: a cap hides no late deliveries
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters,
      { series: 'crewlet_seats_waiting{job="crewlet",instance="n1",reason="rate"}', values: 1x30 },
      { series: 'crewlet_fleet_oldest_delivery_age_seconds{job="crewlet",instance="n1"}', values: 900+60x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDeliveriesLate",job="crewlet"}', value: 1 }

  - name: a lost node hides no missing key
    interval: 1m
    input_series: [
      *n1, *n2, *nodes, *wanted, *letters, *oldest,
      { series: 'up{job="crewlet",instance="n3"}', values: 0x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="key_missing"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNodeLost",job="crewlet",instance="n3"}', value: 1 }
          - { labels: '{alertname="CrewletFault",job="crewlet",kind="key_missing"}', value: 1 }

  - name: a fleet without a quorum neither hides nor causes an alert of another fleet
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'up{job="eu/crewlet",instance="n1"}', values: 1x30 },
      { series: 'crewlet_faults{job="eu/crewlet",instance="n1",kind="no_quorum"}', values: 1x30 },
      { series: 'crewlet_fleet_seats_unheld{job="eu/crewlet",instance="n1",reason="free"}', values: 4x30 },
      { series: 'crewlet_fleet_budget_spent_tokens{job="eu/crewlet",instance="n1",period="day"}', values: 10x30 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="eu/crewlet",instance="n1",period="day"}', values: 1000x30 },
      { series: 'crewlet_fleet_seats_unheld{job="crewlet",instance="n1",reason="free"}', values: 1x30 },
      { series: 'crewlet_faults{job="crewlet",instance="n1",kind="route_missing"}', values: 1x30 },
      { series: 'crewlet_fleet_budget_spent_tokens{job="crewlet",instance="n1",period="day"}', values: 95x30 },
      { series: 'crewlet_fleet_budget_ceiling_tokens{job="crewlet",instance="n1",period="day"}', values: 100x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletNoQuorum",job="eu/crewlet"}', value: 1 }
          - { labels: '{alertname="CrewletSeatsUnheld",job="crewlet"}', value: 1 }
          - { labels: '{alertname="CrewletFault",job="crewlet",kind="route_missing"}', value: 1 }
          - { labels: '{alertname="CrewletBudgetNearlySpent",job="crewlet",period="day"}', value: 1 }

  - name: a healthy fleet hides neither a dead one nor one without gauges
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'up{job="crewlet-eu",instance="n1"}', values: 0x30 },
      { series: 'up{job="crewlet-us",instance="n1"}', values: 1x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletFleetDown",job="crewlet-eu"}', value: 1 }
          - { labels: '{alertname="CrewletFleetGaugesMissing",job="crewlet-us"}', value: 1 }

  - name: a member's disk fills up
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_member_disk_used_bytes{job="crewlet",instance="n1"}', values: 80x30 },
      { series: 'crewlet_member_disk_used_bytes{job="crewlet",instance="n2"}', values: 50x30 },
      { series: 'crewlet_member_disk_free_bytes{job="crewlet",instance="n1"}', values: 20x30 },
      { series: 'crewlet_member_disk_free_bytes{job="crewlet",instance="n2"}', values: 50x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletDiskFillsUp",job="crewlet",instance="n1"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletDiskFillsUp
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet, instance: n1 }
            exp_annotations:
              summary: A member's disk fills up.
              description: The disk of n1 is 80% full.
              runbook: docs/operating/runbook.md#crewletdiskfillsup

  - name: a member's memory fills up
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_member_memory_bytes{job="crewlet",instance="n1"}', values: 80x30 },
      { series: 'crewlet_member_memory_bytes{job="crewlet",instance="n2"}', values: 50x30 },
      { series: 'crewlet_member_memory_limit_bytes{job="crewlet",instance="n1"}', values: 100x30 },
      { series: 'crewlet_member_memory_limit_bytes{job="crewlet",instance="n2"}', values: 100x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletMemoryFillsUp",job="crewlet",instance="n1"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletMemoryFillsUp
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet, instance: n1 }
            exp_annotations:
              summary: A member's memory fills up.
              description: The broker of n1 takes 80% of its memory.
              runbook: docs/operating/runbook.md#crewletmemoryfillsup

  - name: a bucket nears its limit
    interval: 1m
    input_series: [
      *n1, *n2, *n3, *nodes, *wanted, *letters, *oldest,
      { series: 'crewlet_fleet_bucket_fill_ratio{job="crewlet",bucket="ledger"}', values: 0.8x30 },
      { series: 'crewlet_fleet_bucket_fill_ratio{job="crewlet",bucket="inbox"}', values: 0.5x30 },
    ]
    promql_expr_test:
      - <<: *fired
        exp_samples:
          - { labels: '{alertname="CrewletBucketFillsUp",job="crewlet",bucket="ledger"}', value: 1 }
    alert_rule_test:
      - alertname: CrewletBucketFillsUp
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: crewlet, bucket: ledger }
            exp_annotations:
              summary: A bucket nears its limit.
              description: The bucket ledger is 80% full.
              runbook: docs/operating/runbook.md#crewletbucketfillsup
