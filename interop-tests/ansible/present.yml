# Sets up a vhost with all that the modules manage.
- hosts: localhost
  gather_facts: false
  module_defaults:
    community.rabbitmq.rabbitmq_exchange: &api
      login_host: 127.0.0.1
      login_port: "{{ http_port }}"
      login_user: anna
      login_password: secret
      vhost: shop
    community.rabbitmq.rabbitmq_queue: *api
    community.rabbitmq.rabbitmq_binding: *api
  tasks:
    - name: plugins
      community.rabbitmq.rabbitmq_plugin:
        names: rabbitmq_management,rabbitmq_shovel_management
    - name: feature flag
      community.rabbitmq.rabbitmq_feature_flag:
        name: quorum_queue
    - name: vhost
      community.rabbitmq.rabbitmq_vhost:
        name: shop
        tracing: true
    - name: vhost limits
      community.rabbitmq.rabbitmq_vhost_limits:
        vhost: shop
        max_connections: 50
        max_queues: 20
    - name: user
      community.rabbitmq.rabbitmq_user:
        user: anna
        password: secret
        update_password: always
        tags: management,policymaker
        permissions:
          - { vhost: shop, configure_priv: .*, write_priv: .*, read_priv: '^(events|orders|amq\..*)$' }
        topic_permissions:
          - { vhost: shop, exchange: events, write_priv: ^order, read_priv: .* }
    - name: user limits
      community.rabbitmq.rabbitmq_user_limits:
        user: anna
        max_connections: 10
        max_channels: 100
    - name: policy
      community.rabbitmq.rabbitmq_policy:
        name: bounded
        vhost: shop
        pattern: ^orders$
        apply_to: queues
        priority: 2
        tags: { max-length: 1000, overflow: reject-publish }
    - name: parameter
      community.rabbitmq.rabbitmq_parameter:
        component: federation-upstream
        name: origin
        vhost: shop
        value: '{"uri": "amqp:///shop", "max-hops": 2}'
    - name: global parameter
      community.rabbitmq.rabbitmq_global_parameter:
        name: owner
        value: '{"team": "checkout"}'
    - name: exchange
      community.rabbitmq.rabbitmq_exchange:
        name: events
        exchange_type: topic
    - name: queue
      community.rabbitmq.rabbitmq_queue:
        name: orders
        message_ttl: 600000
    - name: binding to a queue
      community.rabbitmq.rabbitmq_binding:
        name: events
        destination: orders
        destination_type: queue
        routing_key: order.#
    - name: binding to an exchange
      community.rabbitmq.rabbitmq_binding:
        name: events
        destination: amq.fanout
        destination_type: exchange
        routing_key: audit
