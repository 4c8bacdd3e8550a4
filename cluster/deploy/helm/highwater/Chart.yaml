apiVersion: v2
name: highwater
description: A Raft-replicated service that grants unique, increasing ids
type: application
version: 0.14.2
appVersion: 0.14.2
kubeVersion: ">=1.25.0-0"
