# Alert rules for a Shoal swarm. After a change, run `promtool test rules alerts_test.yml`.
#
# Only the leader serves the series about the swarm and its services. At an election they disappear for a scrape or
# two, and return with another `instance`. The rules therefore read them as
#
#     last_over_time(max by (LABELS) (SERIES)[1m:15s])
#
# The aggregation removes `instance`, so that an alert keeps its identity. The subquery bridges the gap, so that the
# alert neither resolves nor starts its `for` period again. Its step is the scrape interval; the default would be the
# global `evaluation_interval`, which can be too long to find a sample.
groups:
  - name: shoal-nodes
    rules:
      - alert: ShoalNodeDown
        expr: last_over_time(max by (node, node_id) (shoal_swarm_node_state{state="down"})[1m:15s]) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} is down.
          description: >-
            Run `systemctl status shoald` on it. If it is gone for good, recover the data that `shoal backup status` lists
            with `shoal service failover` or `shoal backup restore`. Then run `shoal node rm {{ $labels.node_id }}`, which
            abandons the data in its local volumes.

      # Each node serves these series itself, so they outlive a manager that stops for lack of space.
      - alert: ShoalDiskFull
        expr: shoal_node_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.path }} on {{ $labels.hostname }} is full, or nearly so.
          description: Run `shoal doctor` and `shoal system df -v` on that host.

      - alert: ShoalDiskFillingUp
        expr: >-
          shoal_node_disk_available_bytes / shoal_node_disk_size_bytes < 0.25
          and predict_linear(shoal_node_disk_available_bytes[6h], 24 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.path }} on {{ $labels.hostname }} will be full within a day.
          description: Run `shoal system df -v` on that host.

      - alert: ShoalScrapeFailing
        expr: up{job="shoal"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.hostname }}.
          description: >-
            Check its `metrics-addr` setting and its firewall with `curl http://{{ $labels.instance }}/metrics`.

      - alert: ShoalNoNodesDiscovered
        expr: absent(up{job="shoal"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has found no nodes, so no other alert can fire.
          description: Run `shoal node ls` on the manager that runs Prometheus, and read the log of Prometheus.

      - alert: ShoalNoLeader
        expr: max(shoal_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The swarm has no leader. Containers keep running, but failed tasks are not replaced.
          description: >-
            Start or unlock a majority of the managers. Only if they are lost for good, run `shoal swarm recover`.

      # A swarm with one manager has chosen to tolerate no failure.
      - alert: ShoalQuorumAtRisk
        expr: last_over_time(max(shoal_swarm_manager_failure_tolerance and shoal_swarm_managers > 1)[1m:15s]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The swarm loses its quorum if one more manager fails.
          description: Run `shoal node ls`. Bring back the unreachable managers, or promote nodes until there are three.

      # Nodes renew their certificates at half of the lifetime, which is 90 days by default.
      - alert: ShoalNodeCertificateExpiring
        expr: shoal_certificate_expiry_timestamp_seconds{certificate="node"} - time() < 7 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.hostname }} expires in less than 7 days and has not been renewed.
          description: Run `journalctl -u shoald` on it to see why the renewal fails.

      - alert: ShoalRootCertificateExpiring
        expr: min(shoal_certificate_expiry_timestamp_seconds{certificate="root_ca"}) - time() < 30 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The swarm's root certificate expires in less than 30 days.
          description: Run `shoal swarm ca --rotate`.

      - alert: ShoalMixedVersions
        expr: last_over_time(count(count by (version) (shoal_swarm_node_info))[1m:15s]) > 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: The nodes run {{ $value }} different versions of Shoal.
          description: Run `shoal node ls` to see the versions, and finish the upgrade.

  - name: shoal-services
    rules:
      - alert: ShoalReplicasShort
        expr: >-
          last_over_time(
            max by (service, stack) (shoal_service_replicas_desired - shoal_service_replicas_running)[1m:15s]
          ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Service {{ $labels.service }} lacks {{ $value }} of its replicas.
          description: Run `shoal explain {{ $labels.service }}`.

      - alert: ShoalTasksPending
        expr: last_over_time(max by (service, stack, reason) (shoal_service_tasks_pending)[1m:15s]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Service {{ $labels.service }} has tasks that cannot be placed ({{ $labels.reason }}).
          description: Run `shoal explain {{ $labels.service }}`.

      # The restart delay grows to five minutes, so a crash loop has about six restarts in 30 minutes. The second
      # condition resolves the alert soon after the last one.
      - alert: ShoalCrashLoop
        expr: >-
          sum by (service, stack) (increase(shoal_service_restarts_total[30m])) >= 4
          and sum by (service, stack) (increase(shoal_service_restarts_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The tasks of service {{ $labels.service }} keep exiting.
          description: >-
            Run `shoal service ps --no-trunc {{ $labels.service }}` and `shoal service logs {{ $labels.service }}`.

      - alert: ShoalUpdatePaused
        expr: >-
          last_over_time(
            max by (service, stack) (shoal_service_update_state{state=~"paused|rollback_paused"})[1m:15s]
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The update or rollback of service {{ $labels.service }} is paused, because new tasks failed.
          description: >-
            Run `shoal service ps --no-trunc {{ $labels.service }}`. Then fix the service, or run
            `shoal service rollback {{ $labels.service }}`.

      - alert: ShoalUpdateStuck
        expr: >-
          last_over_time(
            max by (service, stack) (shoal_service_update_state{state=~"updating|rollback_started"})[1m:15s]
          )
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The update or rollback of service {{ $labels.service }} has not finished in 30 minutes.
          description: Run `shoal explain {{ $labels.service }}`.

      - alert: ShoalScheduledJobFailed
        expr: last_over_time(max by (service, stack) (shoal_job_last_run_failed)[1m:15s]) == 1
        labels: {severity: warning}
        annotations:
          summary: The last run of job {{ $labels.service }} failed.
          description: >-
            Run `shoal service logs {{ $labels.service }}`. `shoal service update --force {{ $labels.service }}` runs
            the job again.

      - alert: ShoalVolumeLeftBehind
        expr: last_over_time(max by (service, volume, node, node_id) (shoal_volume_left_behind)[1m:15s])
        labels: {severity: critical}
        annotations:
          summary: >-
            A task of service {{ $labels.service }} was started without its data in volume {{ $labels.volume }} on
            {{ $labels.node }}.
          description: >-
            Run `shoal explain {{ $labels.service }}` to see how to return to the data, and `shoal backup status`
            for a standby copy or a backup. To give the data up, run
            `shoal volume forget {{ $labels.volume }} --node {{ $labels.node_id }}`.

      - alert: ShoalDataCopyProblem
        expr: last_over_time(max by (subject, kind) (shoal_data_copy_problem)[1m:15s]) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The {{ $labels.kind }} of {{ $labels.subject }} is late or has failed.
          description: Run `shoal backup status` to see the cause and the age of the last copy.

      # A new leader has to repeat the analysis, so the gap is longer. A swarm of one node is not meant to survive.
      - alert: ShoalServiceWouldNotSurviveNodeLoss
        expr: >-
          last_over_time(
            max by (service, stack) (
              shoal_service_survives_node_loss and on () count(shoal_swarm_node_info) > 1
            )[5m:15s]
          ) == 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: If one node fails, some tasks of service {{ $labels.service }} may have nowhere to run.
          description: Run `shoal survive` to see which node, and why.

  - name: shoal-containers
    rules:
      - alert: ShoalCPUThrottled
        expr: >-
          rate(container_cpu_cfs_throttled_periods_total{job="shoal"}[5m])
          / rate(container_cpu_cfs_periods_total{job="shoal"}[5m]) > 0.25
        for: 15m
        labels: {severity: info}
        annotations:
          summary: >-
            Container {{ $labels.name }} on {{ $labels.hostname }} reaches its CPU limit in
            {{ $value | humanizePercentage }} of the scheduler's periods.
          description: >-
            Raise the limit with
            {{ with $labels.container_label_com_docker_swarm_service_name }}`shoal service update --limit-cpu CPUS {{ . }}`
            {{- else }}`docker update --cpus CPUS {{ $labels.name }}`{{ end }}.

      - alert: ShoalMemoryNearLimit
        expr: >-
          container_memory_working_set_bytes{job="shoal"} / (container_spec_memory_limit_bytes{job="shoal"} > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Container {{ $labels.name }} on {{ $labels.hostname }} uses {{ $value | humanizePercentage }} of its memory
            limit.
          description: >-
            Look for a leak, or raise the limit with
            {{ with $labels.container_label_com_docker_swarm_service_name }}`shoal service update --limit-memory SIZE {{ . }}`
            {{- else }}`docker update --memory SIZE {{ $labels.name }}`{{ end }}.

  - name: shoal-routes
    rules:
      - alert: ShoalProxyDown
        expr: >-
          shoal_proxy_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The node at {{ $labels.instance }} does not serve routes.
          description: Run `shoal route ls` to see why.

      - alert: ShoalRouteErrors
        expr: >-
          sum by (route) (rate(shoal_route_requests_total{code="5xx"}[5m]))
          / sum by (route) (rate(shoal_route_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 5% of the requests for {{ $labels.route }} fail.
          description: Run `shoal explain {{ $labels.route }}` and `shoal route logs`.

      - alert: ShoalRouteCertificateProblem
        expr: >-
          last_over_time(max by (host) (shoal_route_certificate_problem)[1m:15s]) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.host }} cannot be obtained or renewed.
          description: Run `shoal explain https://{{ $labels.host }}`.

      - alert: ShoalRouteCertificateExpiring
        expr: >-
          last_over_time(max by (host) (shoal_route_certificate_expiry_timestamp_seconds)[1m:15s]) - time() < 5 * 86400
          and last_over_time(max by (host) (shoal_route_certificate_problem)[1m:15s]) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.host }} expires within 5 days.
          description: Run `shoal explain https://{{ $labels.host }}`.
