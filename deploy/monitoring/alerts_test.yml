# Unit tests for alerts.yml: `promtool test rules alerts_test.yml`. Each series has a sample every 15 seconds, so `1x40`
# lasts ten minutes. `_x8` is two minutes without samples, and `stale` ends a series, as the first scrape without it does.
# A check without `exp_alerts` expects that the alert does not fire.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: an election neither delays, interrupts nor doubles an alert
    interval: 15s
    input_series:
      # a leads until 5m, b from 5m45s to 11m, and c from 11m45s. The service recovers at 14m.
      - series: shoal_service_replicas_desired{instance="a", service="shop_web", stack="shop"}
        values: 3x20 stale
      - series: shoal_service_replicas_running{instance="a", service="shop_web", stack="shop"}
        values: 1x20 stale
      - series: shoal_service_replicas_desired{instance="b", service="shop_web", stack="shop"}
        values: _x23 3x21 stale
      - series: shoal_service_replicas_running{instance="b", service="shop_web", stack="shop"}
        values: _x23 1x21 stale
      - series: shoal_service_replicas_desired{instance="c", service="shop_web", stack="shop"}
        values: _x47 3x20
      - series: shoal_service_replicas_running{instance="c", service="shop_web", stack="shop"}
        values: _x47 1x8 3x11
      # A second manager that also reports the service for a moment.
      - series: shoal_service_replicas_desired{instance="d", service="shop_web", stack="shop"}
        values: _x48 3x2 stale
      - series: shoal_service_replicas_running{instance="d", service="shop_web", stack="shop"}
        values: _x48 1x2 stale
    alert_rule_test:
      - {eval_time: 9m45s, alertname: ShoalReplicasShort}
      - eval_time: 10m
        alertname: ShoalReplicasShort
        exp_alerts: &short
          - exp_labels: {severity: warning, service: shop_web, stack: shop}
            exp_annotations:
              summary: Service shop_web lacks 2 of its replicas.
              description: Run `shoal explain shop_web`.
      - {eval_time: 11m30s, alertname: ShoalReplicasShort, exp_alerts: *short}
      - {eval_time: 12m15s, alertname: ShoalReplicasShort, exp_alerts: *short}
      - {eval_time: 14m, alertname: ShoalReplicasShort}

  - name: a node is down, but one that is only disconnected is not
    interval: 15s
    input_series:
      - series: shoal_swarm_node_state{instance="a", node="host2", node_id="n2", state="down"}
        values: 0x3 1x12
      - series: shoal_swarm_node_state{instance="a", node="host3", node_id="n3", state="down"}
        values: 0x16
      - series: shoal_swarm_node_state{instance="a", node="host3", node_id="n3", state="disconnected"}
        values: 1x16
    alert_rule_test:
      - {eval_time: 1m45s, alertname: ShoalNodeDown}
      - eval_time: 2m
        alertname: ShoalNodeDown
        exp_alerts:
          - exp_labels: {severity: critical, node: host2, node_id: n2}
            exp_annotations:
              summary: Node host2 is down.
              description: >-
                Run `systemctl status shoald` on it. If it is gone for good, recover the data that `shoal backup status` lists
                with `shoal service failover` or `shoal backup restore`. Then run `shoal node rm n2`, which
                abandons the data in its local volumes.

  - name: a disk fills up, while another stays at 80%
    interval: 15s
    input_series:
      - series: shoal_node_disk_size_bytes{hostname="host1", path="/data"}
        values: 1000x200
      - series: shoal_node_disk_available_bytes{hostname="host1", path="/data"}
        values: 240-1x200
      - series: shoal_node_disk_full{hostname="host1", path="/data"}
        values: 0x190 1x9
      - series: shoal_node_disk_size_bytes{hostname="host2", path="/data"}
        values: 1000x200
      - series: shoal_node_disk_available_bytes{hostname="host2", path="/data"}
        values: 200x200
    alert_rule_test:
      - eval_time: 40m
        alertname: ShoalDiskFillingUp
        exp_alerts:
          - exp_labels: {severity: warning, hostname: host1, path: /data}
            exp_annotations:
              summary: The disk of /data on host1 will be full within a day.
              description: Run `shoal system df -v` on that host.
      - {eval_time: 48m, alertname: ShoalDiskFull}
      - eval_time: 49m
        alertname: ShoalDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, hostname: host1, path: /data}
            exp_annotations:
              summary: The disk of /data on host1 is full, or nearly so.
              description: Run `shoal doctor` and `shoal system df -v` on that host.

  - name: a scrape fails
    interval: 15s
    input_series:
      - series: up{job="shoal", instance="192.0.2.1:9323", hostname="host1"}
        values: 1x24
      - series: up{job="shoal", instance="192.0.2.2:9323", hostname="host2"}
        values: 0x24
      - series: up{job="other", instance="192.0.2.2:9100"}
        values: 0x24
    alert_rule_test:
      - {eval_time: 5m, alertname: ShoalNoNodesDiscovered}
      - eval_time: 5m
        alertname: ShoalScrapeFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: shoal, instance: "192.0.2.2:9323", hostname: host2}
            exp_annotations:
              summary: Prometheus cannot scrape host2.
              description: Check its `metrics-addr` setting and its firewall with `curl http://192.0.2.2:9323/metrics`.

  - name: discovery finds nothing
    interval: 15s
    input_series:
      - series: up{job="other"}
        values: 1x24
    alert_rule_test:
      - eval_time: 5m
        alertname: ShoalNoNodesDiscovered
        exp_alerts:
          - exp_labels: {severity: critical, job: shoal}
            exp_annotations:
              summary: Prometheus has found no nodes, so no other alert can fire.
              description: Run `shoal node ls` on the manager that runs Prometheus, and read the log of Prometheus.

  - name: no manager has a leader
    interval: 15s
    input_series:
      - series: shoal_raft_has_leader{instance="a"}
        values: 0x24
      - series: shoal_raft_has_leader{instance="b"}
        values: 1x11 0x12
    alert_rule_test:
      - {eval_time: 3m45s, alertname: ShoalNoLeader}
      - eval_time: 4m
        alertname: ShoalNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The swarm has no leader. Containers keep running, but failed tasks are not replaced.
              description: Start or unlock a majority of the managers. Only if they are lost for good, run `shoal swarm recover`.

  - name: one of three managers is lost
    interval: 15s
    input_series:
      - series: shoal_swarm_managers{instance="a"}
        values: 3x48
      - series: shoal_swarm_manager_failure_tolerance{instance="a"}
        values: 1x23 0x24
    alert_rule_test:
      - {eval_time: 10m45s, alertname: ShoalQuorumAtRisk}
      - eval_time: 11m
        alertname: ShoalQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The swarm loses its quorum if one more manager fails.
              description: Run `shoal node ls`. Bring back the unreachable managers, or promote nodes until there are three.

  - name: a swarm of one node raises no alert about redundancy
    interval: 15s
    input_series:
      - series: shoal_swarm_managers{instance="a"}
        values: 1x130
      - series: shoal_swarm_manager_failure_tolerance{instance="a"}
        values: 0x130
      - series: shoal_swarm_node_info{instance="a", node="host1"}
        values: 1x130
      - series: shoal_service_survives_node_loss{instance="a", service="web"}
        values: 0x130
    alert_rule_test:
      - {eval_time: 32m, alertname: ShoalQuorumAtRisk}
      - {eval_time: 32m, alertname: ShoalServiceWouldNotSurviveNodeLoss}

  - name: a service would not survive the loss of a node
    interval: 15s
    input_series:
      - series: shoal_swarm_node_info{instance="a", node="host1"}
        values: 1x130
      - series: shoal_swarm_node_info{instance="a", node="host2"}
        values: 1x130
      - series: shoal_service_survives_node_loss{instance="a", service="web"}
        values: 1x130
      # The analysis is missing for two minutes.
      - series: shoal_service_survives_node_loss{instance="a", service="db"}
        values: 0x40 stale _x7 0x80
    alert_rule_test:
      - eval_time: 30m
        alertname: ShoalServiceWouldNotSurviveNodeLoss
        exp_alerts:
          - exp_labels: {severity: info, service: db}
            exp_annotations:
              summary: If one node fails, some tasks of service db may have nowhere to run.
              description: Run `shoal survive` to see which node, and why.

  - name: a backup fails for a while, and a standby copy only once
    interval: 15s
    input_series:
      - series: shoal_data_copy_problem{instance="a", subject="db.1", kind="backup"}
        values: 0x4 1x12 0x8
      - series: shoal_data_copy_problem{instance="a", subject="db.1", kind="standby"}
        values: 0x14 1 0x10
    alert_rule_test:
      - {eval_time: 2m, alertname: ShoalDataCopyProblem}
      - eval_time: 4m
        alertname: ShoalDataCopyProblem
        exp_alerts:
          - exp_labels: {severity: critical, subject: db.1, kind: backup}
            exp_annotations:
              summary: The backup of db.1 is late or has failed.
              description: Run `shoal backup status` to see the cause and the age of the last copy.
      - {eval_time: 6m, alertname: ShoalDataCopyProblem}

  - name: a volume is left behind until it is forgotten
    interval: 15s
    input_series:
      - series: shoal_volume_left_behind{instance="a", service="db", volume="data", node="host2", node_id="n2"}
        values: _x4 1x8 stale
    alert_rule_test:
      - {eval_time: 30s, alertname: ShoalVolumeLeftBehind}
      - eval_time: 2m
        alertname: ShoalVolumeLeftBehind
        exp_alerts:
          - exp_labels: {severity: critical, service: db, volume: data, node: host2, node_id: n2}
            exp_annotations:
              summary: A task of service db was started without its data in volume data on host2.
              description: >-
                Run `shoal explain db` to see how to return to the data, and `shoal backup status`
                for a standby copy or a backup. To give the data up, run
                `shoal volume forget data --node n2`.
      - {eval_time: 5m, alertname: ShoalVolumeLeftBehind}

  - name: certificates expire
    interval: 15s
    input_series:
      # Time starts at 0. The values are 6, 45 and 20 days.
      - series: shoal_certificate_expiry_timestamp_seconds{hostname="host1", certificate="node"}
        values: 518400x64
      - series: shoal_certificate_expiry_timestamp_seconds{hostname="host2", certificate="node"}
        values: 3888000x64
      - series: shoal_certificate_expiry_timestamp_seconds{hostname="host1", certificate="root_ca"}
        values: 1728000x64
      - series: shoal_certificate_expiry_timestamp_seconds{hostname="host2", certificate="root_ca"}
        values: 1728000x64
    alert_rule_test:
      - eval_time: 15m
        alertname: ShoalNodeCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, hostname: host1, certificate: node}
            exp_annotations:
              summary: The certificate of host1 expires in less than 7 days and has not been renewed.
              description: Run `journalctl -u shoald` on it to see why the renewal fails.
      - eval_time: 15m
        alertname: ShoalRootCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The swarm's root certificate expires in less than 30 days.
              description: Run `shoal swarm ca --rotate`.

  - name: an upgrade is left unfinished
    interval: 15s
    input_series:
      - series: shoal_swarm_node_info{node="host1", version="1.1.0"}
        values: 1x250
      - series: shoal_swarm_node_info{node="host2", version="1.1.0"}
        values: 1x250
      - series: shoal_swarm_node_info{node="host3", version="1.0.0"}
        values: 1x240 stale
      - series: shoal_swarm_node_info{node="host3", version="1.1.0"}
        values: _x241 1x9
    alert_rule_test:
      - eval_time: 1h
        alertname: ShoalMixedVersions
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: The nodes run 2 different versions of Shoal.
              description: Run `shoal node ls` to see the versions, and finish the upgrade.
      - {eval_time: 1h1m, alertname: ShoalMixedVersions}

  - name: tasks stay pending
    interval: 15s
    input_series:
      - series: shoal_service_tasks_pending{instance="a", service="big", reason="resources"}
        values: 2x24 stale
      - series: shoal_service_tasks_pending{instance="a", service="web", reason="queued"}
        values: 9x2 stale
    alert_rule_test:
      - eval_time: 5m
        alertname: ShoalTasksPending
        exp_alerts:
          - exp_labels: {severity: warning, service: big, reason: resources}
            exp_annotations:
              summary: Service big has tasks that cannot be placed (resources).
              description: Run `shoal explain big`.
      - {eval_time: 7m30s, alertname: ShoalTasksPending}

  - name: a crash loop is found across an election, and ends
    interval: 15s
    input_series:
      # Neither leader sees enough restarts by itself.
      - series: shoal_service_restarts_total{instance="a", service="bad"}
        values: 0x19 1x19 2x19 3x9 stale
      - series: shoal_service_restarts_total{instance="b", service="bad"}
        values: _x72 0x7 1x19 2x80
      # A new leader's higher count is not an increase.
      - series: shoal_service_restarts_total{instance="a", service="web"}
        values: 0x69 stale
      - series: shoal_service_restarts_total{instance="b", service="web"}
        values: _x72 50x108
    alert_rule_test:
      - {eval_time: 16m, alertname: ShoalCrashLoop}
      - eval_time: 26m
        alertname: ShoalCrashLoop
        exp_alerts:
          - exp_labels: {severity: warning, service: bad}
            exp_annotations:
              summary: The tasks of service bad keep exiting.
              description: Run `shoal service ps --no-trunc bad` and `shoal service logs bad`.
      - {eval_time: 36m, alertname: ShoalCrashLoop}

  - name: updates pause or do not finish
    interval: 15s
    input_series:
      - series: shoal_service_update_state{instance="a", service="api", state="paused"}
        values: 1x130
      - series: shoal_service_update_state{instance="a", service="db", state="completed"}
        values: 1x130
      - series: shoal_service_update_state{instance="a", service="web", state="updating"}
        values: 1x60 stale
      - series: shoal_service_update_state{instance="a", service="web", state="rollback_started"}
        values: _x61 1x70
    alert_rule_test:
      - eval_time: 2m
        alertname: ShoalUpdatePaused
        exp_alerts:
          - exp_labels: {severity: warning, service: api}
            exp_annotations:
              summary: The update or rollback of service api is paused, because new tasks failed.
              description: Run `shoal service ps --no-trunc api`. Then fix the service, or run `shoal service rollback api`.
      - {eval_time: 29m, alertname: ShoalUpdateStuck}
      - eval_time: 30m
        alertname: ShoalUpdateStuck
        exp_alerts:
          - exp_labels: {severity: warning, service: web}
            exp_annotations:
              summary: The update or rollback of service web has not finished in 30 minutes.
              description: Run `shoal explain web`.

  - name: a scheduled job fails once
    interval: 15s
    input_series:
      - series: shoal_job_last_run_failed{instance="a", service="report"}
        values: 0x3 1x7 0x4
    alert_rule_test:
      - {eval_time: 45s, alertname: ShoalScheduledJobFailed}
      - eval_time: 1m
        alertname: ShoalScheduledJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, service: report}
            exp_annotations:
              summary: The last run of job report failed.
              description: Run `shoal service logs report`. `shoal service update --force report` runs the job again.
      - {eval_time: 3m, alertname: ShoalScheduledJobFailed}

  - name: a task reaches its CPU limit
    interval: 15s
    input_series:
      - series: container_cpu_cfs_periods_total{job="shoal", hostname="host1", name="web.1.x", container_label_com_docker_swarm_service_name="web"}
        values: 0+150x80
      - series: container_cpu_cfs_throttled_periods_total{job="shoal", hostname="host1", name="web.1.x", container_label_com_docker_swarm_service_name="web"}
        values: 0+75x80
      - series: container_cpu_cfs_periods_total{job="shoal", hostname="host1", name="cache"}
        values: 0+150x80
      - series: container_cpu_cfs_throttled_periods_total{job="shoal", hostname="host1", name="cache"}
        values: 0+15x80
      - series: container_cpu_cfs_periods_total{job="shoal", hostname="host1", name="unlimited"}
        values: 0x80
      - series: container_cpu_cfs_throttled_periods_total{job="shoal", hostname="host1", name="unlimited"}
        values: 0x80
    alert_rule_test:
      - eval_time: 20m
        alertname: ShoalCPUThrottled
        exp_alerts:
          - exp_labels:
              severity: info
              job: shoal
              hostname: host1
              name: web.1.x
              container_label_com_docker_swarm_service_name: web
            exp_annotations:
              summary: Container web.1.x on host1 reaches its CPU limit in 50% of the scheduler's periods.
              description: Raise the limit with `shoal service update --limit-cpu CPUS web`.

  - name: a standalone container is near its memory limit
    interval: 15s
    input_series:
      - series: container_memory_working_set_bytes{job="shoal", hostname="host1", name="web.1.x", container_label_com_docker_swarm_service_name="web"}
        values: 500x24
      - series: container_spec_memory_limit_bytes{job="shoal", hostname="host1", name="web.1.x", container_label_com_docker_swarm_service_name="web"}
        values: 1000x24
      - series: container_memory_working_set_bytes{job="shoal", hostname="host1", name="cache"}
        values: 950x24
      - series: container_spec_memory_limit_bytes{job="shoal", hostname="host1", name="cache"}
        values: 1000x24
      - series: container_memory_working_set_bytes{job="shoal", hostname="host1", name="unlimited"}
        values: 950x24
      - series: container_spec_memory_limit_bytes{job="shoal", hostname="host1", name="unlimited"}
        values: 0x24
    alert_rule_test:
      - eval_time: 5m
        alertname: ShoalMemoryNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: shoal, hostname: host1, name: cache}
            exp_annotations:
              summary: Container cache on host1 uses 95% of its memory limit.
              description: Look for a leak, or raise the limit with `docker update --memory SIZE cache`.

  - name: a proxy, a route and a certificate fail
    interval: 15s
    input_series:
      - series: shoal_proxy_up{instance="host1"}
        values: 0x80
      - series: shoal_proxy_up{instance="host2"}
        values: 1x80
      - series: shoal_route_requests_total{route="https://a.test", code="2xx"}
        values: 0+9x80
      - series: shoal_route_requests_total{route="https://a.test", code="5xx"}
        values: 0+1x80
      - series: shoal_route_requests_total{route="https://b.test", code="2xx"}
        values: 0+99x80
      - series: shoal_route_requests_total{route="https://b.test", code="5xx"}
        values: 0+1x80
      - series: shoal_route_certificate_problem{host="a.test"}
        values: 1x80
      - series: shoal_route_certificate_problem{host="b.test"}
        values: 0x80
      - series: shoal_route_certificate_expiry_timestamp_seconds{host="a.test"}
        values: 86400x80
      - series: shoal_route_certificate_expiry_timestamp_seconds{host="b.test"}
        values: 86400x80
    alert_rule_test:
      - eval_time: 18m
        alertname: ShoalProxyDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: "host1"}
            exp_annotations:
              summary: The node at host1 does not serve routes.
              description: Run `shoal route ls` to see why.
      - eval_time: 18m
        alertname: ShoalRouteErrors
        exp_alerts:
          - exp_labels: {severity: warning, route: "https://a.test"}
            exp_annotations:
              summary: More than 5% of the requests for https://a.test fail.
              description: Run `shoal explain https://a.test` and `shoal route logs`.
      - eval_time: 18m
        alertname: ShoalRouteCertificateProblem
        exp_alerts:
          - exp_labels: {severity: warning, host: "a.test"}
            exp_annotations:
              summary: The certificate of a.test cannot be obtained or renewed.
              description: Run `shoal explain https://a.test`.
      - eval_time: 18m
        alertname: ShoalRouteCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: critical, host: "a.test"}
            exp_annotations:
              summary: The certificate of a.test expires within 5 days.
              description: Run `shoal explain https://a.test`.
