apiVersion: v2
name: walser
description: A Walser cluster with TLS and authentication
type: application
version: 1.0.0
appVersion: "1.0.0"
# A pod has its number in a label since 1.28.
kubeVersion: ">=1.28.0-0"
keywords: [kafka, amqp, mqtt, nats, stomp, rocketmq, messaging]
