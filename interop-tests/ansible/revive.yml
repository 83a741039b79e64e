# Ends maintenance mode.
- hosts: localhost
  gather_facts: false
  tasks:
    - name: revive
      community.rabbitmq.rabbitmq_upgrade:
        action: revive
