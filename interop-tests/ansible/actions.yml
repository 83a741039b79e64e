# The tasks that always report a change.
- hosts: localhost
  gather_facts: false
  tasks:
    - name: publish
      community.rabbitmq.rabbitmq_publish:
        url: amqp://guest:guest@127.0.0.1:{{ amqp_port }}/%2F
        queue: greetings
        durable: true
        body: hello
    - name: await quorum
      community.rabbitmq.rabbitmq_upgrade:
        action: await_online_quorum_plus_one
    - name: await mirrors
      community.rabbitmq.rabbitmq_upgrade:
        action: await_online_synchronized_mirror
    - name: post upgrade
      community.rabbitmq.rabbitmq_upgrade:
        action: post_upgrade
