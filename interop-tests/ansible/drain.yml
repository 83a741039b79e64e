# Puts the node into maintenance mode.
- hosts: localhost
  gather_facts: false
  tasks:
    - name: drain
      community.rabbitmq.rabbitmq_upgrade:
        action: drain
