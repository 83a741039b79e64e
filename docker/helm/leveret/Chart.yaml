apiVersion: v2
name: leveret
description: A RabbitMQ-compatible message broker for AMQP 0-9-1, AMQP 1.0, MQTT, STOMP and streams
type: application
version: 0.5.0-dev
appVersion: "0.5.0-dev"
kubeVersion: ">=1.25.0-0"
