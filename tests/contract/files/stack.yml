services:
  app:
    image: example/app:1
    command: [sleep, 1d]
    stop_signal: KILL
    deploy:
      placement: {constraints: [node.role==manager]}
      update_config: {monitor: 1ms}
