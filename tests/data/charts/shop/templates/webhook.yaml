apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: {{ .Release.Name }}
webhooks:
- name: databases.shop.example.com
  clientConfig:
    {{- toYaml .Values.webhook | nindent 4 }}
  rules:
  - apiGroups: [shop.example.com]
    apiVersions: [v1]
    operations: [CREATE, UPDATE]
    resources: [databases]
  failurePolicy: Fail
  timeoutSeconds: 30
  sideEffects: None
  admissionReviewVersions: [v1]
