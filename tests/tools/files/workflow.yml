name: test
on: push
jobs:
  fetch:
    runs-on: busybox
    container: base
    services:
      web:
        image: base
        options: --health-cmd "wget -qO- 127.0.0.1" --health-interval 1s --health-retries 60
    steps:
      - shell: sh
        run: echo "the service said $(wget -qO- http://web/)"
