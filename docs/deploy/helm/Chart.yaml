apiVersion: v2
name: quorate
description: Sharded, Raft-replicated, linearizable key-value service
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: '>=1.27.0-0'
keywords: [database, key-value, raft, redis]
