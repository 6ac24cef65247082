# Alerts for Prometheus 2.42 or later. Each job whose name contains "crewlet" is one fleet.
# `critical`: work has stopped, or records are at risk. `warning`: the fleet still works.
# An alert holds back those of its effects with `unless`, so one cause alerts once.
# An `unless` restarts the wait of `for`. So where a cause can come and go, only its firing alert holds another back.
# `keep_firing_for` bridges the time in which a seat or the duty of the fleet's gauges moves to another node.
# `runbook` is a path in Crewlet's sources. Tests: in tests/.
groups:
  # One group, so that each alert sees the recorded series of the same evaluation.
  - name: crewlet
    rules:
      # The window bridges the restarts of a broker whose disk stays full.
      - record: instance_kind:crewlet_disk_faults:max1m
        expr: max by (job, instance, kind) (max_over_time(crewlet_faults{kind=~"disk|store_damaged"}[1m])) > 0

      # A node that starts without its external NATS names no fault. The two excluded faults have their own alert.
      - record: instance:crewlet_without_store:group
        expr: |
          group by (job, instance) (
            crewlet_faults{kind=~"no_quorum|broker_down"} > 0
            or crewlet_starting == 1 and min_over_time(crewlet_starting[2m]) == 1
            unless on (job, instance) crewlet_faults{kind=~"restore_unfinished|key_missing"} > 0
          )

      # The nodes that do not answer, or cannot use the store.
      - record: instance:crewlet_lost:group
        expr: |
          group by (job, instance) (
            up{job=~".*crewlet.*"} == 0
            or instance:crewlet_without_store:group
            or instance_kind:crewlet_disk_faults:max1m
          )

      # The fleets in which no node answers, or most of those that answer cannot use the store.
      - record: job:crewlet_stopped:group
        expr: |
          group by (job) (
            max by (job) (up{job=~".*crewlet.*"}) == 0
            or count by (job) (instance:crewlet_lost:group and on (job, instance) up == 1) > sum by (job) (up) / 2
          )

      # `max`, because two nodes can export the fleet's gauges while the duty moves.
      - record: job_period:crewlet_budget_spent:ratio
        expr: |
          max by (job, period) (crewlet_fleet_budget_spent_tokens / crewlet_fleet_budget_ceiling_tokens)

      # The fleet's gauges cover the nodes that are not scraped. A node's own gauges remain when those are missing.
      - record: job_reason:crewlet_seats_waiting:max
        expr: max by (job, reason) (sum by (job, reason) (crewlet_seats_waiting) or crewlet_fleet_seats_waiting)

      # The faults of nodes that are not scraped. The fleet's gauge is late, so it does not count soon after a scraped node's fault.
      - record: job_kind:crewlet_unscraped_faults:group
        expr: |
          group by (job, kind) (crewlet_fleet_fault_nodes > 0)
          unless on (job, kind) max_over_time(crewlet_faults[2m]) > 0

      - record: job_kind:crewlet_faults:group
        expr: group by (job, kind) (crewlet_faults > 0) or job_kind:crewlet_unscraped_faults:group

      - alert: CrewletFleetDown
        # Service discovery can remove every target, so an absent `up` counts too.
        expr: |
          group by (job) (last_over_time(up{job=~".*crewlet.*"}[1h])) unless on (job) up == 1
          or absent_over_time(up{job=~".*crewlet.*"}[1h])
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: No node of the fleet answers Prometheus.
          description: >-
            {{ if $labels.job }}The nodes of {{ $labels.job }} are down, or Prometheus cannot reach them.
            {{- else }}No job with "crewlet" in its name has a target.{{ end }}
          runbook: docs/operating/runbook.md#crewletfleetdown

      - alert: CrewletNoQuorum
        expr: |
          job:crewlet_stopped:group and on (job) (
            instance:crewlet_without_store:group
            unless on (job, instance) instance_kind:crewlet_disk_faults:max1m
          )
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The fleet cannot use its store.
          description: Most nodes of {{ $labels.job }} that answer have no quorum or no broker. Their seats stop.
          runbook: docs/operating/runbook.md#crewletnoquorum

      - alert: CrewletDiskFault
        # Every node reports the refusals of an external NATS, so these have no instance.
        expr: |
          instance_kind:crewlet_disk_faults:max1m
          or max by (job, kind) (crewlet_faults{kind="write_refused"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A broker's disk is full, refuses writes, or has damaged records.
          description: '{{ or $labels.instance "The external NATS" }} of {{ $labels.job }} has the fault {{ $labels.kind }}.'
          runbook: docs/operating/runbook.md#crewletdiskfault

      - alert: CrewletSeatsUnheld
        # If no node can apply the company, none knows its seats. The value is then 0.
        expr: |
          (
            sum by (job) (max by (job, reason) (crewlet_fleet_seats_unheld)) > 0
            or max by (job) (crewlet_fleet_seats_held) == 0 unless on (job) crewlet_fleet_seats_wanted
          )
          unless on (job) job:crewlet_stopped:group
        for: 5m
        keep_firing_for: 2m
        labels: { severity: critical }
        annotations:
          summary: Seats have no holder.
          description: 'Seats of {{ $labels.job }} that no node holds: {{ or $value "all" }}. Their deliveries wait.'
          runbook: docs/operating/runbook.md#crewletseatsunheld

      - alert: CrewletSeatsBlocked
        # A seat's own ceiling stops it on purpose. The company's ceiling stops every seat.
        expr: |
          sum by (job, reason) (
            job_reason:crewlet_seats_waiting:max{reason=~"configuration|keys|outage"}
            or job_reason:crewlet_seats_waiting:max{reason="budget"} and on (job) job_period:crewlet_budget_spent:ratio >= 1
          ) > 0
        for: 5m
        keep_firing_for: 2m
        labels: { severity: critical }
        annotations:
          summary: Seats cannot call their provider.
          description: "Seats of {{ $labels.job }} that wait with the reason {{ $labels.reason }}: {{ $value }}."
          runbook: docs/operating/runbook.md#crewletseatsblocked

      - alert: CrewletNodeLost
        # A node that crashes again and again is never away for five minutes. Only its peers notice a node that is not scraped.
        expr: |
          instance:crewlet_lost:group
          unless on (job, instance) instance_kind:crewlet_disk_faults:max1m
          unless on (job) job:crewlet_stopped:group
          or group by (job, instance) (changes(crewlet_start_time_seconds[15m]) > 3)
          or (
            group by (job) (job_kind:crewlet_faults:group{kind="node_silent"})
            unless on (job) max_over_time(instance:crewlet_lost:group[10m])
            unless on (job) max_over_time(crewlet_faults{kind="member_unreachable"}[10m]) > 0
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A node is down, cut off from its fleet, or keeps restarting.
          description: '{{ or $labels.instance "A node" }} of {{ $labels.job }} does not answer Prometheus, does not reach the store, or keeps restarting.'
          runbook: docs/operating/runbook.md#crewletnodelost

      - alert: CrewletClockOffset
        expr: group by (job) (job_kind:crewlet_faults:group{kind="clock_offset"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A clock is wrong.
          description: A host of {{ $labels.job }} is more than 500 ms from the members' time.
          runbook: docs/operating/runbook.md#crewletclockoffset

      - alert: CrewletCertificate
        expr: |
          group by (job, instance, kind) (
            crewlet_faults{kind=~"certificate_expiring|certificate_invalid"} > 0
            or job_kind:crewlet_unscraped_faults:group{kind=~"certificate_expiring|certificate_invalid"}
          )
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: A certificate expires soon, or cannot work.
          description: '{{ or $labels.instance "A node that is not scraped" }} has the fault {{ $labels.kind }}.'
          runbook: docs/operating/runbook.md#crewletcertificate

      - alert: CrewletBackupOld
        expr: max by (job) (crewlet_fleet_last_backup_age_seconds) > 2 * min by (job) (crewlet_backup_interval_seconds)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Scheduled backups have stopped.
          description: The newest backup of {{ $labels.job }} is older than two intervals.
          runbook: docs/operating/runbook.md#crewletbackupold

      - alert: CrewletFault
        # The first line has every kind without an alert of its own. A lost node explains those of the second.
        expr: |
          group by (job, kind) (
            job_kind:crewlet_faults:group{kind!~"no_quorum|broker_down|disk|store_damaged|write_refused|node_silent|clock_offset|certificate_expiring|certificate_invalid"}
            unless (
              job_kind:crewlet_faults:group{kind=~"member_unreachable|route_missing|replica_behind|members_differ"}
              and on (job) instance:crewlet_lost:group
            )
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A fault does not end by itself.
          description: Nodes of {{ $labels.job }} report the fault {{ $labels.kind }}.
          runbook: docs/operating/runbook.md#crewletfault

      - alert: CrewletStoreUnreliable
        expr: |
          sum by (job) (
            rate(crewlet_store_operations_total{answer="unknown"}[2m])
            unless on (job, instance) ALERTS{alertname=~"CrewletNodeLost|CrewletDiskFault", alertstate="firing"}
          ) / sum by (job) (rate(crewlet_store_operations_total[2m])) > 0.05
          unless on (job) ALERTS{alertname="CrewletNoQuorum", alertstate="firing"}
          unless on (job) ALERTS{alertname="CrewletDiskFault", kind="write_refused", alertstate="firing"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Many operations of the store end as unknown.
          description: "{{ $value | humanizePercentage }} of the operations of {{ $labels.job }} get no trustworthy answer."
          runbook: docs/operating/runbook.md#crewletstoreunreliable

      - alert: CrewletRolloutFailed
        expr: |
          max by (job) (
            count by (job) (
              crewlet_posture{posture=~"isolated|shed|stuck"} == 1 unless on (job, instance) instance:crewlet_lost:group
            )
            or sum by (job, instance) (crewlet_fleet_posture_nodes{posture=~"isolated|shed|stuck"}) > 0
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Nodes cannot apply the active configuration.
          description: "Nodes of {{ $labels.job }} that have not applied the current epoch: {{ $value }}."
          runbook: docs/operating/runbook.md#crewletrolloutfailed

      - alert: CrewletBudgetNearlySpent
        expr: job_period:crewlet_budget_spent:ratio >= 0.9
        for: 1m
        keep_firing_for: 2m
        labels: { severity: warning }
        annotations:
          summary: The company's budget is nearly spent.
          description: "{{ $labels.job }} has spent {{ $value | humanizePercentage }} of its tokens for this {{ $labels.period }}."
          runbook: docs/operating/runbook.md#crewletbudgetnearlyspent

      - alert: CrewletDeliveriesLate
        expr: |
          max by (job) (crewlet_fleet_oldest_delivery_age_seconds) > 15 * 60
          unless on (job) job_reason:crewlet_seats_waiting:max{reason="budget"} > 0
          unless on (job) ALERTS{alertname=~"CrewletSeatsBlocked|CrewletSeatsUnheld", alertstate="firing"}
          unless on (job) ALERTS{alertname="CrewletDiskFault", kind="write_refused", alertstate="firing"}
        for: 10m
        keep_firing_for: 2m
        labels: { severity: warning }
        annotations:
          summary: Deliveries wait too long.
          description: The oldest delivery of {{ $labels.job }} has waited {{ $value | humanizeDuration }}.
          runbook: docs/operating/runbook.md#crewletdeliverieslate

      - alert: CrewletDeadLetters
        expr: max by (job) (crewlet_fleet_dead_letters) > 0
        for: 10m
        keep_firing_for: 2m
        labels: { severity: warning }
        annotations:
          summary: The fleet has given deliveries up.
          description: "Dead letters of {{ $labels.job }}: {{ $value }}. They expire unless you replay them."
          runbook: docs/operating/runbook.md#crewletdeadletters

      - alert: CrewletDiskFillsUp
        expr: |
          crewlet_member_disk_used_bytes / (crewlet_member_disk_used_bytes + crewlet_member_disk_free_bytes) > 0.6
        for: 15m
        keep_firing_for: 10m
        labels: { severity: warning }
        annotations:
          summary: A member's disk fills up.
          description: The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
          runbook: docs/operating/runbook.md#crewletdiskfillsup

      - alert: CrewletMemoryFillsUp
        expr: |
          crewlet_member_memory_bytes / crewlet_member_memory_limit_bytes > 0.6
        for: 15m
        keep_firing_for: 10m
        labels: { severity: warning }
        annotations:
          summary: A member's memory fills up.
          description: The broker of {{ $labels.instance }} takes {{ $value | humanizePercentage }} of its memory.
          runbook: docs/operating/runbook.md#crewletmemoryfillsup

      - alert: CrewletBucketFillsUp
        expr: |
          max by (job, bucket) (crewlet_fleet_bucket_fill_ratio) > 0.6
          unless on (job) ALERTS{alertname="CrewletDiskFault", kind="write_refused", alertstate="firing"}
        for: 15m
        keep_firing_for: 10m
        labels: { severity: warning }
        annotations:
          summary: A bucket nears its limit.
          description: The bucket {{ $labels.bucket }} is {{ $value | humanizePercentage }} full.
          runbook: docs/operating/runbook.md#crewletbucketfillsup

      - alert: CrewletFleetGaugesMissing
        expr: |
          group by (job) (up{job=~".*crewlet.*"} == 1)
          unless on (job) (
            crewlet_fleet_nodes and crewlet_fleet_seats_wanted and crewlet_fleet_dead_letters
            and crewlet_fleet_oldest_delivery_age_seconds
          )
          unless on (job) job:crewlet_stopped:group
          unless on (job) crewlet_faults{kind=~"restore_unfinished|write_refused"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: No node exports the gauges of the whole fleet.
          description: Alerts about the seats, the deliveries and the budget of {{ $labels.job }} cannot fire.
          runbook: docs/operating/runbook.md#crewletfleetgaugesmissing
