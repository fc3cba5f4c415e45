# Alert rules for Prometheus, made by `quorate generate alerts`. The labels job, namespace and cluster tell clusters apart: the
# agents of one cluster must agree in all three, and two clusters must differ in one. The job may have any name.
# `quorate explain CODE` and docs/monitoring.md say what to do about each alert.
groups:
  - name: quorate
    rules:
      # An agent that is down exports nothing, so these four rules use what Prometheus remembers.
      # QuorateAgentDown keeps this one firing for longer than a day, as long as the targets exist.
      - alert: QuorateClusterDown
        expr: |
          group by (job, namespace, cluster) (
            last_over_time(quorate_agent_info[1d]) or ALERTS{alertname="QuorateAgentDown"}
          )
          unless on (job, namespace, cluster) quorate_agent_info
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No agent of {{ $labels.job }} reports metrics"
          description: "All agents are down, unreachable, or gone from service discovery. Run `quorate doctor --data DIR` on their machines."
      # A target is an agent if it was one within a day, if this alert says so, or if its job has the name from the manual.
      # A light agent may vanish at any time, and stays in the catalog for a day.
      - alert: QuorateAgentDown
        expr: |
          up == 0 and on (job, namespace, cluster, instance) (
            last_over_time(quorate_agent_info[1d])
            or last_over_time(ALERTS{alertname="QuorateAgentDown"}[1d])
            or up{job="quorate"}
          )
          unless on (job, namespace, cluster, instance) (
            last_over_time(quorate_agent_info{light="true"}[2d])
            unless on (job, namespace, cluster, instance) last_over_time(quorate_agent_info{light=""}[1d])
          )
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape the agent at {{ $labels.instance }}"
          description: "It is down, or its HTTP port is unreachable. Run `quorate doctor --data DIR` on its machine."
      # By name, because a restarted pod has a new address. An agent that has left the cluster is not missed.
      - alert: QuorateAgentMissing
        expr: |
          group by (job, namespace, cluster, agent) (
            last_over_time(quorate_agent_info{light=""}[1d]) unless on (job, namespace, cluster, instance) up
          )
          unless on (job, namespace, cluster, agent) quorate_agent_info
          and on (job, namespace, cluster) (
            max by (job, namespace, cluster) (sum without (state) (quorate_members{state!="left"}))
            > count by (job, namespace, cluster) (
              up and on (job, namespace, cluster, instance) last_over_time(quorate_agent_info[1d])
            )
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The agent {{ $labels.agent }} of {{ $labels.job }} is gone from service discovery"
          description: "The cluster has more members than Prometheus has targets. `quorate members` shows whether it runs."
      - alert: QuorateMetricsAbsent
        expr: absent_over_time(quorate_agent_info[1d])
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "This Prometheus has no metrics of any Quorate agent"
          description: "All agents are down, they run without --http, or no job scrapes them."
      - alert: QuorateNoLeader
        expr: quorate_raft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader: nothing can be appended there"
          description: "Run `quorate doctor` there: it says what is missing."
      # A member is unseen if it has been down since the reporting agent started.
      - alert: QuorateMembersDown
        expr: max by (job, namespace, cluster) (sum without (state) (quorate_members{state=~"failed|unseen"})) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} agents of {{ $labels.job }} have failed"
          description: "`quorate members` names them. Start them again, or remove them with `quorate remove`."
      # An agent without a leader reports 0 whatever the others can tolerate; QuorateNoLeader covers it.
      - alert: QuorateNoFailureTolerated
        expr: |
          min by (job, namespace, cluster) (quorate_raft_tolerates unless quorate_raft_has_leader == 0) < 1
          and max by (job, namespace, cluster) (quorate_raft_voters) > 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "If one more voter of {{ $labels.job }} fails, nothing can be appended"
          description: "Bring the failed voters back, or start another agent: it takes over a vote by itself."
      - alert: QuorateLeaderChanges
        expr: max by (job, namespace, cluster) (increase(quorate_raft_leader_changes_total[15m])) > 4
        labels: { severity: warning }
        annotations:
          summary: "The leader of {{ $labels.job }} has changed {{ $value | humanize }} times in 15 minutes"
          description: "Agents or the network between them stall. `quorate doctor` names who starts the elections."
      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, sum by (job, namespace, cluster, instance, le) (rate(quorate_fsync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One of a hundred writes takes {{ $value | humanizeDuration }} on the disk of {{ $labels.instance }}"
          description: "Appends wait for it. Move the log to a faster disk, or find out what else loads this one."
      - alert: QuorateSlowAppends
        expr: histogram_quantile(0.99, sum by (job, namespace, cluster, le) (rate(quorate_append_seconds_bucket{stage="total"}[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One of a hundred appends to {{ $labels.job }} takes {{ $value | humanizeDuration }}"
          description: "`quorate status` shows whether they wait for the disk, the network or their turn."
      # Only the leader reports the lag. Without its labels, the alert continues when the leader changes.
      - alert: QuorateMemberLags
        expr: max by (job, namespace, cluster, peer) (quorate_peer_lag_entries) > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} entries behind"
          description: "It is down, slow, or cut off from the leader of {{ $labels.job }}."
      - alert: QuorateDiskLow
        expr: quorate_disk_free_bytes < 0.1 * quorate_disk_bytes or quorate_disk_full == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "A server without free space takes no more entries, and no agent can renew its certificate. Free some space, or move its data to a larger disk."
      - alert: QuorateTableNearlyFull
        expr: max by (job, namespace, cluster, table, topic, team) ((quorate_table_used > 0) / quorate_table_limit) >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The table {{ $labels.table }} of {{ $labels.job }} is {{ $value | humanizePercentage }} full"
          description: "At the limit, requests that need a new row are refused. `quorate doctor` names the remedy."
      - alert: QuorateKeysNearLimit
        expr: max by (job, namespace, cluster) ((quorate_kv_bytes > 0) / quorate_kv_limit_bytes) >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The keys of {{ $labels.job }} take {{ $value | humanizePercentage }} of their limit"
          description: "Writes beyond the limit are refused. Delete keys, or raise it with `quorate kv limit`."
      - alert: QuorateStreamsNearLimit
        expr: max by (job, namespace, cluster) (quorate_notices{code="E0186"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A log or a team of {{ $labels.job }} has used 80% of its stream names"
          description: "Names are never freed, and new streams are refused at the limit. `quorate doctor` names the log."
      - alert: QuorateMachineDiverged
        expr: max by (job, namespace, cluster) (quorate_machines_diverged or quorate_notices{code="E0170"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The replicas of a state machine of {{ $labels.job }} disagree"
          description: "The log grows until this is resolved. `quorate doctor` names the machine and its log, and `quorate machine show` explains what to do."
      - alert: QuorateMachineStopped
        expr: max by (job, namespace, cluster) (quorate_notices{code="E0179"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A state machine of {{ $labels.job }} has stopped"
          description: "Its program cannot pass a record. `quorate doctor` names the machine and its log, and `quorate machine show` explains what to do."
      - alert: QuoratePinBlocksRetention
        expr: max by (job, namespace, cluster) (quorate_notices{code="E0169"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A pin keeps retention from deleting records of {{ $labels.job }}"
          description: "The log grows until the pin moves. `quorate doctor` names its owner and its log."
      - alert: QuorateConsumerLostRecords
        expr: max by (job, namespace, cluster) (quorate_notices{code="E0166"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Records of {{ $labels.job }} were deleted before a consumer read them"
          description: "The consumer is stuck until it is moved. `quorate doctor` names it and its log."
      # The lag of a worker group is the sum over its shards. Two leaders of one shard may report it for a moment.
      - alert: QuorateConsumerLags
        expr: |
          sum by (job, namespace, cluster, topic, consumer) (
            max by (job, namespace, cluster, topic, consumer, shard) (quorate_consumer_lag_records)
          ) > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The consumer {{ $labels.consumer }} of {{ $labels.job }} is {{ $value }} records behind"
          description: "`quorate consumer list` shows whether it runs. Start it, add workers to its group, or drop it."
      # An agent that cannot reach the leader also calls a shard unavailable, so the leader's own report takes precedence.
      - alert: QuorateShardNoLeader
        expr: |
          group by (job, namespace, cluster, topic, shard) (quorate_shard_is_leader or quorate_shard_unavailable)
          unless on (job, namespace, cluster, topic, shard) quorate_shard_is_leader == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} of the topic {{ $labels.topic }} has no leader: its keys cannot be appended"
          description: "`quorate topic show {{ $labels.topic }}` lists the agents with its replicas. Start those that are down."
      # A dead agent's replicas are replaced after `replace_after`, if another agent can take them.
      - alert: QuorateShardNoFailureTolerated
        expr: |
          min by (job, namespace, cluster, topic, shard) (quorate_shard_tolerates) < 1
          and count by (job, namespace, cluster, topic, shard) (quorate_shard_is_leader) > 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "If one more replica of shard {{ $labels.shard }} of the topic {{ $labels.topic }} fails, the shard stops"
          description: "Bring the failed agents back, or start another agent: it gets the replicas by itself."
      - alert: QuorateShardMoveStuck
        expr: max by (job, namespace, cluster, topic, shard) (quorate_shard_move_stalled_seconds) > 60
        for: 4m
        labels: { severity: warning }
        annotations:
          summary: "A move of shard {{ $labels.shard }} of the topic {{ $labels.topic }} makes no progress"
          description: "`quorate doctor` names the agent that should receive the replica. Check that it runs and has disk space."
      - alert: QuorateCertificateEnds
        expr: quorate_tls_not_after_seconds - time() < 14 * 86400 unless quorate_tls_renewal_overdue == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "Renew it with `quorate certs renew`, and send the agent SIGHUP. If the agent renews it by itself, its log says why that fails."
      - alert: QuorateApiTokenEnds
        expr: min by (job, namespace, cluster, name) (quorate_api_token_not_after_seconds) - time()
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The API token {{ $labels.name }} of {{ $labels.job }} expires in {{ $value | humanizeDuration }}"
          description: "Create a token with the same name and role with `quorate token create api`, and give it to the application."
      - alert: QuorateServiceDown
        expr: max by (job, namespace, cluster, service) (quorate_services{state="healthy"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The service {{ $labels.service }} works nowhere"
          description: "`quorate services {{ $labels.service }} --all` says why."
      - alert: QuorateUnhealthy
        expr: quorate_healthy == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has seen a problem for a quarter of an hour"
          description: "`quorate status` names it."
