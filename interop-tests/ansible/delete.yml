# Deletes the user and the vhost, which absent.yml still needs at its second run.
- hosts: localhost
  gather_facts: false
  tasks:
    - name: user
      community.rabbitmq.rabbitmq_user:
        user: anna
        state: absent
    - name: vhost
      community.rabbitmq.rabbitmq_vhost:
        name: shop
        state: absent
