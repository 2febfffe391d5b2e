apiVersion: v2
name: quorate
description: A leaderless replicated key-value store with HTTP and Redis interfaces
type: application
version: 0.1.6
appVersion: 0.1.6
keywords: [database, key-value, redis]
annotations:
  licenses: MIT OR Apache-2.0
