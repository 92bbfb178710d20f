apiVersion: example.com/v1
kind: Database
metadata: {name: trial, namespace: default, annotations: {kactor.dev/chaos-delete: "true"}}
spec: {version: "16", replicas: 1}
