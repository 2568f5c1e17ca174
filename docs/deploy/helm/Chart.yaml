apiVersion: v2
name: raftkv
description: A replicated key-value store that speaks the Redis protocol and HTTP
type: application
version: 0.3.0
appVersion: 0.3.0
