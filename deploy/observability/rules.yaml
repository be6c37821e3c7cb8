# Alerts for Orlop, for Prometheus. They know a server by the job's name: `job=~".*orlop.*"`. A rule that needs several
# servers says nothing of one.
groups:
  - name: orlop
    rules:
      - alert: OrlopDown
        expr: up{job=~".*orlop.*"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not scraped"
          description: "The server does not answer for its metrics. With one process the whole store is down; on TiKV
            the others go on. Ask its /readyz: one that loads, or waits for TiKV or a leader, has no metrics yet. If it
            has stopped, the last line of its log says why."
      - alert: OrlopGone
        # A pod that is not there is no target, and has no `up` that could be 0.
        expr: max by (job) (max_over_time(up{job=~".*orlop.*"}[6h])) unless max by (job) (up{job=~".*orlop.*"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no servers any more"
          description: "The store is down: look why its pods are not scheduled. This ends by itself six hours after the last
            one went, also if none has come back. Silence it for a job that was removed or renamed on purpose."
      - alert: OrlopAlone
        # Nor is any other alert raised by those that are gone.
        expr: |
          max by (job) (orlop_members{job=~".*orlop.*"}) == 1
            and max by (job) (max_over_time(orlop_members{job=~".*orlop.*"}[6h])) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has one server left"
          description: "When that ends, the store is down: look why the other pods are not scheduled. This ends by itself six
            hours after they went, also if none has come back."
      - alert: OrlopNoLeader
        expr: etcd_server_has_leader{job=~".*orlop.*"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reaches no leader"
          description: "It answers no write and no read of the newest. Look whether a leader is there at all
            (etcd_server_is_leader of the others), and whether its --advertise-peer-urls can be reached from here.
            A server that stays far behind says so too: orlop_replica_lag_seconds."
      - alert: OrlopSeveralLeaders
        expr: sum by (job) (etcd_server_is_leader{job=~".*orlop.*"}) > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Several servers of {{ $labels.job }} say that they lead"
          description: "Only one of them can write; another one that was paused finds out with its next batch. When it
            stays so, these are servers of several stores under one job: give each store a job of its own."
      - alert: OrlopLeaderChanges
        # By the term, which is the store's: a server that loses the lead begins its counters anew.
        expr: |
          max by (job) (orlop_leader_term{job=~".*orlop.*"})
            - min by (job) (min_over_time(orlop_leader_term{job=~".*orlop.*"}[15m]) > 0)
            > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has had {{ $value | humanize }} changes of leaders in 15 minutes"
          description: "Each is a gap of up to seconds for writes. Look for servers that restart, and for commits that
            take as long as --leader-lease (orlop_engine_commit_duration_seconds)."
      - alert: OrlopMemberNotHeard
        expr: |
          max by (job) (orlop_members{job=~".*orlop.*"})
            < count by (job) (up{job=~".*orlop.*"} == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.job }} does not hear from every server that is up"
          description: "Such a server may answer no write, and no read of the newest. Look at its /readyz, and at its log."
      - alert: OrlopWritesUndetermined
        # More than one in a thousand: clients that go away are few where the store is well.
        expr: |
          sum by (job, instance) (increase(orlop_writes_undetermined_total{job=~".*orlop.*"}[5m]))
            > 0.001 * sum by (job, instance) (increase(grpc_server_started_total{
              job=~".*orlop.*", grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn|DeleteRange"}[5m]))
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ $labels.instance }} were not told whether their changes have happened"
          description: "The engine, or the leader, did not answer before they gave up. Nothing is lost; clients have to
            look. Look at /readyz, at orlop_engine_commits_total by outcome, and at the disk or at TiKV."
      - alert: OrlopDamaged
        # Only the leader looks, and the next one takes hours to come to the same record.
        expr: max by (job) (max_over_time(orlop_scrub_problems{job=~".*orlop.*"}[6h])) > 0
        labels:
          severity: critical
        annotations:
          summary: "A server of {{ $labels.job }} has found {{ $value }} damaged records or files"
          description: "Reads that need them fail, and the server may not start again: do not restart it. `orlop check
            --endpoints` lists them. Take a backup, look for the disk's fault, and restore. This goes on for six hours
            after that."
      - alert: OrlopEngineFails
        expr: |
          sum by (job, instance) (rate(orlop_engine_commits_total{job=~".*orlop.*", outcome=~"unavailable|undetermined|closed"}[5m]))
            / sum by (job, instance) (rate(orlop_engine_commits_total{job=~".*orlop.*"}[5m]))
            > 0.01
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The engine of {{ $labels.instance }} does not take {{ $value | humanizePercentage }} of the batches"
          description: "Writes wait or fail. Embedded: look at the disk. TiKV: look at PD and the stores."
      - alert: OrlopEngineUnreached
        expr: orlop_engine_unreached{job=~".*orlop.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not reach a part of TiKV which another server does"
          description: "Reads of values there fail at this server, and it writes nothing. Look at the network between its machine
            and TiKV's stores: its log names the error. Until that is mended, stop it."
      - alert: OrlopRegionUnavailable
        # TiKV elects within 20 s.
        expr: orlop_engine_unavailable_regions{job=~".*orlop.*"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} regions of TiKV do not answer {{ $labels.instance }}"
          description: "Writes that need them fail, and so do reads of their values that are in no cache. The log names the
            regions: look at their stores (pd-ctl region ID). If one is of the index, restart no server: it could not load."
      - alert: OrlopEngineHangs
        expr: orlop_engine_silence_seconds{job=~".*orlop.*"} > 60
        labels:
          severity: critical
        annotations:
          summary: "The engine of {{ $labels.instance }} has answered no write for {{ $value | humanizeDuration }}"
          description: "Writes time out, and may still happen. Embedded: look at the disk. TiKV: look at PD and the stores."
      - alert: OrlopDataDamaged
        # TiKV reads a damaged record without complaint: its checksum is compared afterwards. With the alarm every write has this code.
        expr: |
          sum by (job, instance) (increase(orlop_engine_reads_failed_total{job=~".*orlop.*", reason="corrupt"}[10m])) > 0
            or (sum by (job, instance) (increase(grpc_server_handled_total{job=~".*orlop.*", grpc_code="DataLoss"}[10m])) > 0
              unless on (job) max_over_time(orlop_alarms{job=~".*orlop.*", alarm="CORRUPT"}[10m]) > 0)
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has read what was not written"
          description: "The log names the file or the key. Keep a copy of the data, look at the disk, and restore from a
            backup what is damaged: a damaged value is never served."
      - alert: OrlopCorruptAlarm
        expr: max by (job) (orlop_alarms{job=~".*orlop.*", alarm="CORRUPT"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "A client has raised the alarm CORRUPT in {{ $labels.job }}"
          description: "Every change is refused, and plain /readyz fails everywhere. Orlop never raises it by itself. See what `orlop check
            --endpoints` finds, then disarm it (etcdctl alarm disarm)."
      - alert: OrlopNoSpace
        # With the alarm, writes are refused before the engine is asked.
        expr: |
          max by (job, instance) (increase(orlop_engine_commits_total{job=~".*orlop.*", outcome="no_space"}[5m])) > 0
            or max by (job, instance) (orlop_alarms{job=~".*orlop.*", alarm="NOSPACE"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no space for new data"
          description: "The disk or the quota is used up. Puts are refused; reads go on, and so do deletions and compaction while a reserve lasts. Make
            room on the disk, or delete and compact. If the alarm NOSPACE is raised, disarm it then (etcdctl alarm disarm). On TiKV give
            that more space, as deleting takes some at first, and restart no server: docs/operating.md, No space."
      - alert: OrlopQuotaNearlyUsed
        expr: |
          etcd_mvcc_db_total_size_in_bytes{job=~".*orlop.*"}
            / etcd_server_quota_backend_bytes{job=~".*orlop.*"}
            > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its quota"
          description: "Beyond it writes are refused. Compact, defragment, or raise --quota-backend-bytes."
      - alert: OrlopSlowCommits
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(orlop_engine_commit_duration_seconds_bucket{job=~".*orlop.*"}[5m])))
            > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1% of the commits of {{ $labels.instance }} take more than {{ $value | humanizeDuration }}"
          description: "Every write waits for one. Embedded: the disk is slow or shared (compare
            etcd_disk_wal_fsync_duration_seconds). TiKV: look at its own latencies, and at PD."
      - alert: OrlopSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*orlop.*"}[5m])))
            > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1% of the fsyncs of {{ $labels.instance }} take more than {{ $value | humanizeDuration }}"
          description: "Give the data directory a disk of its own, with a write cache that survives a power cut."
      - alert: OrlopSlowRequests
        expr: |
          histogram_quantile(0.99, sum by (job, instance, grpc_method, le) (
            rate(grpc_server_handling_seconds_bucket{job=~".*orlop.*", grpc_type="unary", grpc_service="etcdserverpb.KV"}[5m])))
            > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1% of {{ $labels.grpc_method }} on {{ $labels.instance }} takes more than {{ $value | humanizeDuration }}"
          description: "Long lists take their time. Otherwise compare orlop_engine_commit_duration_seconds,
            orlop_partition_queue_transactions, and the share of time that orlop_runtime_busy_seconds_total shows."
      - alert: OrlopFailedRequests
        expr: |
          sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{
            job=~".*orlop.*", grpc_code=~"Unknown|DeadlineExceeded|Internal|Unavailable|DataLoss", grpc_service="etcdserverpb.KV"}[5m]))
            / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{
              job=~".*orlop.*", grpc_service="etcdserverpb.KV"}[5m]))
            > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.grpc_method }} on {{ $labels.instance }} fail"
          description: "Not by what clients asked for, but by what the store could not do. The log says why."
      - alert: OrlopQueueFull
        expr: orlop_partition_queue_transactions{job=~".*orlop.*"} > 6000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} transactions wait on {{ $labels.instance }}"
          description: "8192 may; who comes later waits to wait. More is written than the engine takes."
      - alert: OrlopWatchesLate
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(orlop_watch_delivery_seconds_bucket{job=~".*orlop.*"}[5m])))
            > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1% of the events of {{ $labels.instance }} reach the connection after {{ $value | humanizeDuration }}"
          description: "Clients read slowly, or the server has no processor time left."
      - alert: OrlopWatchersBehind
        expr: |
          etcd_debugging_mvcc_slow_watcher_total{job=~".*orlop.*"}
            / (etcd_debugging_mvcc_watcher_total{job=~".*orlop.*"} > 0)
            > 0.2
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the watchers of {{ $labels.instance }} read history"
          description: "They cannot keep up. One that falls behind the compacted revision has to list anew."
      - alert: OrlopReplicaBehind
        expr: orlop_replica_lag_seconds{job=~".*orlop.*"} >= 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanize }} seconds behind the leader"
          description: "Reads of the newest wait there, and watchers hear late. Look at the network to the leader and at
            orlop_replica_log_reads_total."
      - alert: OrlopStraggler
        expr: orlop_straggler{job=~".*orlop.*"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is far slower than the other servers"
          description: "Its clients wait, and everybody does if it leads. Look at its processors, its CPU limit and its network."
      - alert: OrlopWritesThrottled
        expr: orlop_leader_write_limit_bytes_per_second{job=~".*orlop.*"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} limits writes to {{ $value | humanize }} bytes a second"
          description: "More is written than it can send to the other servers. Look at its network, and at who writes."
      - alert: OrlopClientRefused
        expr: |
          rate(orlop_client_calls_refused_total{job=~".*orlop.*"}[5m])
            + rate(orlop_client_connections_refused_total{job=~".*orlop.*"}[5m])
            > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses clients that take too much"
          description: "See docs/security.md, Limits for each client. Clients behind one proxy count as one."
      - alert: OrlopNotCompacted
        # A process that has not seen a compaction says 0: then its start counts. Only the leader sees one, and it may be new.
        expr: |
          time() - (etcd_debugging_mvcc_db_compaction_last{job=~".*orlop.*"} > 0
              or process_start_time_seconds{job=~".*orlop.*"}) > 3600
            and delta(etcd_debugging_mvcc_current_revision{job=~".*orlop.*"}[1h]) > 0
            and changes(etcd_debugging_mvcc_compact_revision{job=~".*orlop.*"}[1h]) == 0
            and etcd_server_is_leader{job=~".*orlop.*"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Nobody has compacted {{ $labels.instance }} for {{ $value | humanizeDuration }}"
          description: "The store grows with each change. kube-apiserver compacts every 5 minutes while it runs; where there
            is none, somebody else has to (etcdctl compact)."
      - alert: OrlopNotReclaimed
        # A new leader says -1 until it has gone through all logs once.
        expr: |
          orlop_reclaimed_revision{job=~".*orlop.*"} < etcd_debugging_mvcc_compact_revision{job=~".*orlop.*"} offset 1h
            and orlop_reclaimed_revision{job=~".*orlop.*"} < etcd_debugging_mvcc_compact_revision{job=~".*orlop.*"}
            and min_over_time(etcd_server_is_leader{job=~".*orlop.*"}[1h]) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not deleted what a compaction freed an hour ago"
          description: "The store grows though it is compacted. The log says why (reclaiming is held up): a damaged slot of the
            log stops it for good, and `orlop check --endpoints` names that."
      - alert: OrlopSafePointStuck
        expr: increase(orlop_engine_reclaims_failed_total{job=~".*orlop.*"}[10m]) > 3
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot have its engine give space back"
          description: "TiKV keeps all old versions meanwhile, and fills up. The log says why (old versions were not given up): one
            region without a leader, anywhere in the cluster, is enough."
      - alert: OrlopSafePointBehind
        expr: orlop_engine_safe_point_lag_seconds{job=~".*orlop.*"} > 2 * 3600
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "TiKV keeps old versions for hours longer than {{ $labels.job }} needs them"
          description: "It fills up meanwhile. The leader's log names who holds the safe point (held_by). With --tikv-gc hold it
            is for another user of the cluster to collect, and that does not, or keeps them so long on purpose."
      - alert: OrlopFilesNearlyUsed
        expr: process_open_fds{job=~".*orlop.*"} / process_max_fds{job=~".*orlop.*"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its files open"
          description: "Each connection is one. Raise the limit (LimitNOFILE=), or look who connects so often."
      - alert: OrlopNoProcessorTime
        expr: |
          sum by (job, instance) (rate(orlop_runtime_busy_seconds_total{job=~".*orlop.*"}[5m]))
            / sum by (job, instance) (orlop_runtime_workers{job=~".*orlop.*"})
            > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The threads of {{ $labels.instance }} are busy {{ $value | humanizePercentage }} of the time"
          description: "Requests wait for a thread. Give it more cores (and --worker-threads, if that is set), or start more servers on TiKV."
