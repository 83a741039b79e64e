# Removes the objects of present.yml.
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
    - name: binding
      community.rabbitmq.rabbitmq_binding:
        name: events
        destination: orders
        destination_type: queue
        routing_key: order.#
        state: absent
    - name: queue
      community.rabbitmq.rabbitmq_queue:
        name: orders
        state: absent
    - name: exchange
      community.rabbitmq.rabbitmq_exchange:
        name: events
        state: absent
    - name: global parameter
      community.rabbitmq.rabbitmq_global_parameter:
        name: owner
        state: absent
    - name: parameter
      community.rabbitmq.rabbitmq_parameter:
        component: federation-upstream
        name: origin
        vhost: shop
        state: absent
    - name: policy
      community.rabbitmq.rabbitmq_policy:
        name: bounded
        vhost: shop
        state: absent
    - name: user limits
      community.rabbitmq.rabbitmq_user_limits:
        user: anna
        state: absent
    - name: vhost limits
      community.rabbitmq.rabbitmq_vhost_limits:
        vhost: shop
        state: absent
    - name: plugin
      community.rabbitmq.rabbitmq_plugin:
        names: rabbitmq_shovel_management
        state: disabled
