# Loads the dashboards that the stack mounts.
apiVersion: 1
providers:
  - name: shoal
    type: file
    options:
      path: /etc/grafana/dashboards
