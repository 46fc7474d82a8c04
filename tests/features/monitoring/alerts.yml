# Lets each alert of configs/alerts.yml meet its problem, and a healthy cluster that fires none.
# promtool test rules tests/features/monitoring/alerts.yml
rule_files: [../../../configs/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - { series: 'dkvs_build_info{instance="a"}', values: '1x120' }
      - { series: 'dkvs_peer_up{instance="a", server="a", peer="b"}', values: '1x120' }
      - { series: 'dkvs_peer_up{instance="b", server="b", peer="a"}', values: '1x120' }
      - { series: 'dkvs_server_answers{instance="a", server="a"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="a", server="a"}', values: '1x120' }
      - { series: 'dkvs_health{instance="a", server="a", state="ok"}', values: '1x120' }
      - { series: 'dkvs_health{instance="a", server="a", state="older_copy"}', values: '0x120' }
      - { series: 'dkvs_commit_age_seconds{instance="a", server="a"}', values: '0x120' }
      - { series: 'dkvs_hint_bytes{instance="a", server="a", peer="b"}', values: '0x60 100+100x10 0x50' }
      - { series: 'dkvs_agreed_age_seconds{instance="a", server="a", peer="b"}', values: '10x120' }
      - { series: 'dkvs_datacenter_lag_seconds{server="a", datacenter="us"}', values: '0.1x97 60+60x2 0.1x20' }
      - { series: 'dkvs_converges_seconds{instance="a", server="a"}', values: '20x120' }
      - { series: 'dkvs_disk_free_bytes{instance="a", server="a"}', values: '1000x120' }
      - { series: 'dkvs_disk_free_bytes_min{instance="a", server="a"}', values: '100x120' }
      - { series: 'dkvs_requests_total{door="http", outcome="ok"}', values: '0+1000x120' }
      - { series: 'dkvs_requests_total{door="http", outcome="unknown"}', values: '0+1x120' }
      - { series: 'dkvs_damaged_records{instance="a", server="a"}', values: '0x60 3x30 0x30' }
      - { series: 'dkvs_register_commands_total{server="a", outcome="done"}', values: '0+1000x120' }
      - { series: 'dkvs_register_commands_total{server="a", outcome="unknown"}', values: '0+1x120' }
      - { series: 'dkvs_redis_refused_commands_total{instance="a", command="incr"}', values: '5x120' }
    alert_rule_test:
      - { eval_time: 100m, alertname: DkvsDatacenterLags }
      - { eval_time: 100m, alertname: DkvsNoMetrics }
      - { eval_time: 100m, alertname: DkvsServerDown }
      - { eval_time: 100m, alertname: DkvsPeerUnreachable }
      - { eval_time: 100m, alertname: DkvsServerHangs }
      - { eval_time: 100m, alertname: DkvsTakesNoWrites }
      - { eval_time: 100m, alertname: DkvsWrongDisk }
      - { eval_time: 100m, alertname: DkvsHintsGrow }
      - { eval_time: 100m, alertname: DkvsCopiesDiffer }
      - { eval_time: 100m, alertname: DkvsDiskFull }
      - { eval_time: 100m, alertname: DkvsRequestsFail }
      - { eval_time: 100m, alertname: DkvsRegisterCommandsFail }
      - { eval_time: 100m, alertname: DkvsRedisCommandsRefused }
      - { eval_time: 100m, alertname: DkvsDamagedRecords }

  - name: a cluster with every problem
    interval: 1m
    input_series:
      - { series: 'dkvs_peer_up{instance="a", server="a", peer="b"}', values: '0x120' }
      - { series: 'dkvs_peer_up{instance="c", server="c", peer="b"}', values: '0x120' }
      - { series: 'dkvs_peer_up{instance="b", server="b", peer="a"}', values: '0x120' }
      - { series: 'dkvs_peer_up{instance="c", server="c", peer="a"}', values: '1x120' }
      - { series: 'dkvs_server_answers{instance="a", server="a"}', values: '0x120' }
      - { series: 'dkvs_takes_writes{instance="a", server="a"}', values: '0x120' }
      - { series: 'dkvs_hint_bytes{instance="a", server="a", peer="b"}', values: '100+100x120' }
      - { series: 'dkvs_agreed_age_seconds{instance="c", server="c", peer="a"}', values: '41x120' }
      - { series: 'dkvs_converges_seconds{instance="c", server="c"}', values: '20x120' }
      - { series: 'dkvs_disk_free_bytes{instance="a", server="a"}', values: '50x120' }
      - { series: 'dkvs_disk_free_bytes_min{instance="a", server="a"}', values: '100x120' }
      - { series: 'dkvs_requests_total{door="http", outcome="ok"}', values: '0+1000x120' }
      - { series: 'dkvs_requests_total{door="http", outcome="unknown"}', values: '0+20x120' }
      - { series: 'dkvs_damaged_records{instance="a", server="a"}', values: '3x120' }
      - { series: 'dkvs_register_commands_total{server="a", outcome="done"}', values: '0+1000x120' }
      - { series: 'dkvs_register_commands_total{server="a", outcome="unknown"}', values: '0+20x120' }
      - { series: 'dkvs_redis_refused_commands_total{instance="a", command="incr"}', values: '0+1x120' }
      - { series: 'dkvs_redis_refused_commands_total{instance="a", command="append"}', values: '_x90 1x30' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples:
          - { labels: '{alertname="DkvsNoMetrics"}', value: 1 }
          - { labels: '{alertname="DkvsServerDown"}', value: 1 }
          - { labels: '{alertname="DkvsPeerUnreachable"}', value: 1 }
          - { labels: '{alertname="DkvsServerHangs"}', value: 1 }
          - { labels: '{alertname="DkvsTakesNoWrites"}', value: 1 }
          - { labels: '{alertname="DkvsHintsGrow"}', value: 1 }
          - { labels: '{alertname="DkvsCopiesDiffer"}', value: 1 }
          - { labels: '{alertname="DkvsDiskFull"}', value: 1 }
          - { labels: '{alertname="DkvsRequestsFail"}', value: 1 }
          - { labels: '{alertname="DkvsRegisterCommandsFail"}', value: 1 }
          - { labels: '{alertname="DkvsRedisCommandsRefused"}', value: 2 }
          - { labels: '{alertname="DkvsDamagedRecords"}', value: 1 }

  - name: each health state fires one alert, and filling none
    interval: 1m
    input_series:
      - { series: 'dkvs_build_info{instance="a"}', values: '1x120' }
      - { series: 'dkvs_health{instance="a", server="a", state="filling"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="a", server="a"}', values: '1x120' }
      - { series: 'dkvs_health{instance="b", server="b", state="cert_expiring"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="b", server="b"}', values: '1x120' }
      - { series: 'dkvs_health{instance="t", server="t", state="clock_off"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="t", server="t"}', values: '1x120' }
      - { series: 'dkvs_health{instance="c", server="c", state="tcp_blocked"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="c", server="c"}', values: '1x120' }
      - { series: 'dkvs_health{instance="d", server="d", state="cert_expired"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="d", server="d"}', values: '1x120' }
      - { series: 'dkvs_health{instance="e", server="e", state="older_copy"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="e", server="e"}', values: '0x120' }
      - { series: 'dkvs_health{instance="f", server="f", state="other_disk"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="f", server="f"}', values: '0x120' }
      - { series: 'dkvs_health{instance="g", server="g", state="empty_disk"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="g", server="g"}', values: '0x120' }
      - { series: 'dkvs_health{instance="h", server="h", state="store_failed"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="h", server="h"}', values: '0x120' }
      - { series: 'dkvs_health{instance="i", server="i", state="left"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="i", server="i"}', values: '0x120' }
      - { series: 'dkvs_health{instance="j", server="j", state="disk_hangs"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="j", server="j"}', values: '0x120' }
      - { series: 'dkvs_health{instance="k", server="k", state="disk_full"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="k", server="k"}', values: '0x120' }
      - { series: 'dkvs_health{instance="l", server="l", state="no_vote"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="l", server="l"}', values: '1x120' }
      - { series: 'dkvs_health{instance="x", server="x", state="at_risk"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="x", server="x"}', values: '1x120' }
      - { series: 'dkvs_health{instance="v", server="v", state="vote_withheld"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="v", server="v"}', values: '1x120' }
      - { series: 'dkvs_health{instance="w", server="w", state="other_cluster"}', values: '1x120' }
      - { series: 'dkvs_takes_writes{instance="w", server="w"}', values: '0x120' }
      - { series: 'dkvs_server_answers{instance="i", server="i"}', values: '0x120' }
      - { series: 'dkvs_commit_age_seconds{instance="j", server="j"}', values: '11x120' }
      - { series: 'dkvs_disk_free_bytes{instance="k", server="k"}', values: '50x120' }
      - { series: 'dkvs_disk_free_bytes_min{instance="k", server="k"}', values: '100x120' }
    promql_expr_test:
      - expr: count by (alertname, server) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples:
          - { labels: '{alertname="DkvsCertificateExpiring", server="b"}', value: 1 }
          - { labels: '{alertname="DkvsClockOff", server="t"}', value: 1 }
          - { labels: '{alertname="DkvsTcpBlocked", server="c"}', value: 1 }
          - { labels: '{alertname="DkvsCertificateExpired", server="d"}', value: 1 }
          - { labels: '{alertname="DkvsWrongDisk", server="e"}', value: 1 }
          - { labels: '{alertname="DkvsWrongDisk", server="f"}', value: 1 }
          - { labels: '{alertname="DkvsEmptyDiskWaits", server="g"}', value: 1 }
          - { labels: '{alertname="DkvsTakesNoWrites", server="h"}', value: 1 }
          - { labels: '{alertname="DkvsServerHasLeft", server="i"}', value: 1 }
          - { labels: '{alertname="DkvsServerHangs", server="j"}', value: 1 }
          - { labels: '{alertname="DkvsDiskFull", server="k"}', value: 1 }
          - { labels: '{alertname="DkvsNoVote", server="l"}', value: 1 }
          - { labels: '{alertname="DkvsAtRisk", server="x"}', value: 1 }
          - { labels: '{alertname="DkvsVoteWithheld", server="v"}', value: 1 }
          - { labels: '{alertname="DkvsOtherCluster", server="w"}', value: 1 }

  - name: a script that runs for a minute
    interval: 1m
    input_series:
      - { series: 'dkvs_redis_long_step_seconds{instance="a", db="16", script="e0e1"}', values: '10+60x5' }
      - { series: 'dkvs_redis_long_step_seconds{instance="b", db="17", script="f0f1"}', values: '20x5' }
      - { series: 'dkvs_redis_long_step_seconds{instance="c"}', values: '0x5' }
    promql_expr_test:
      - expr: count by (db, script) (ALERTS{alertname="DkvsLongStep", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{db="16", script="e0e1"}', value: 1 }

  - name: a process near its memory limit
    interval: 1m
    input_series:
      - { series: 'dkvs_memory_limit_bytes{instance="a", source="cgroup"}', values: '1000x20' }
      - { series: 'process_resident_memory_bytes{instance="a"}', values: '820+10x20' }
      - { series: 'dkvs_memory_limit_bytes{instance="b", source="machine"}', values: '1000x20' }
      - { series: 'process_resident_memory_bytes{instance="b"}', values: '850x20' }
      - { series: 'process_resident_memory_bytes{instance="another program"}', values: '5000x20' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DkvsMemoryNearlyFull", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{instance="a"}', value: 1 }

  - name: a collection that is nearly full
    interval: 1m
    input_series:
      - { series: 'dkvs_collection_largest_bytes{server="a", db="1"}', values: '900000000x20' }
      - { series: 'dkvs_collection_largest_bytes{server="b", db="1"}', values: '900000000x20' }
      - { series: 'dkvs_collection_largest_bytes{server="d", db="16"}', values: '900000000x20' }
      - { series: 'dkvs_collection_largest_bytes{server="c"}', values: '5000x20' }
    promql_expr_test:
      - expr: count by (db) (ALERTS{alertname="DkvsKeyNearlyFull", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{db="1"}', value: 1 }
          - { labels: '{db="16"}', value: 1 }

  - name: a disk warns before it is full, whatever fills it
    interval: 1m
    input_series:
      - { series: 'dkvs_disk_free_bytes{server="roomy"}', values: '5000x30' }
      - { series: 'dkvs_disk_free_bytes_min{server="roomy"}', values: '100x30' }
      - { series: 'dkvs_disk_bytes{server="roomy"}', values: '5000x30' }
      - { series: 'dkvs_disk_free_bytes{server="own"}', values: '2000x30' }
      - { series: 'dkvs_disk_free_bytes_min{server="own"}', values: '100x30' }
      - { series: 'dkvs_disk_bytes{server="own"}', values: '8000x30' }
      - { series: 'dkvs_disk_free_bytes{server="shared"}', values: '400-5x30' }
      - { series: 'dkvs_disk_free_bytes_min{server="shared"}', values: '100x30' }
      - { series: 'dkvs_disk_bytes{server="shared"}', values: '10x30' }
      - { series: 'dkvs_disk_free_bytes{server="full"}', values: '50x30' }
      - { series: 'dkvs_disk_free_bytes_min{server="full"}', values: '100x30' }
      - { series: 'dkvs_disk_bytes{server="full"}', values: '8000x30' }
    promql_expr_test:
      - expr: count by (alertname, server) (ALERTS{alertname=~"DkvsDisk.*", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DkvsDiskNearlyFull", server="own"}', value: 1 }
          - { labels: '{alertname="DkvsDiskNearlyFull", server="shared"}', value: 1 }
          - { labels: '{alertname="DkvsDiskFull", server="full"}', value: 1 }

  - name: a bundle that is nearly full fires only its own alert
    interval: 1m
    input_series:
      - { series: 'dkvs_collection_largest_bytes{server="a", db="16"}', values: '25769803776x20' }
      - { series: 'dkvs_bundle_bytes{server="a", db="16"}', values: '25769803776x20' }
      - { series: 'dkvs_bundle_bytes{server="b", db="16"}', values: '25769803776x20' }
      - { series: 'dkvs_bundle_bytes{server="a", db="17"}', values: '25769803775x20' }
    promql_expr_test:
      - expr: count by (alertname, db) (ALERTS{alertname=~".*NearlyFull", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DkvsBundleNearlyFull", db="16"}', value: 1 }

  - name: a cut between datacenters
    interval: 1m
    input_series:
      - { series: 'dkvs_datacenter_lag_seconds{server="a", datacenter="us"}', values: '0+60x20' }
      - { series: 'dkvs_datacenter_lag_seconds{server="b", datacenter="us"}', values: '0+60x20' }
    promql_expr_test:
      - expr: count by (datacenter) (ALERTS{alertname="DkvsDatacenterLags", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{datacenter="us"}', value: 1 }
