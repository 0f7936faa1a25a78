- hosts: all
  gather_facts: false
  vars:
    ansible_python_interpreter: /usr/bin/python3
    ansible_pipelining: true
  environment:
    PYTHONPATH: /opt/ansible/host
  tasks:
    - community.docker.docker_swarm:
        advertise_addr: 10.97.0.1
        task_history_retention_limit: 3
    - community.docker.docker_node:
        hostname: host1
        labels: {tier: front}
    - community.docker.docker_network:
        name: front
        driver: overlay
        driver_options:
          com.docker.network.driver.overlay.vxlanid_list: "257"
    - community.docker.docker_secret:
        name: password
        data: sesame
    - community.docker.docker_config:
        name: page
        data: from Ansible
    - community.docker.docker_swarm_service:
        name: site
        image: base:latest
        replicas: 2
        networks: [front]
        placement:
          constraints: [node.labels.tier==front]
        publish:
          - {published_port: 8080, target_port: 80}
        # Ansible sends this mode as decimal 600.
        secrets:
          - {secret_name: password, mode: "0600"}
        configs:
          - {config_name: page, filename: /www/index.html}
    - community.docker.docker_stack:
        name: shop
        resolve_image: never
        compose:
          - version: "3.8"
            services:
              web:
                image: base:latest
                ports: ["8081:80"]
    - community.docker.docker_container:
        name: standalone
        image: base
        network_mode: bridge
        published_ports: ["8082:80"]
