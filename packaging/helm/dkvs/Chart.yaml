apiVersion: v2
name: dkvs
description: A leaderless, replicated, durable key-value store
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.21.0-0"
keywords: [database, key-value, redis]
