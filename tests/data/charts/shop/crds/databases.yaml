# A test CRD in the style of generated operator CRDs: deeply nested, and using every schema feature.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: databases.shop.example.com
spec:
  group: shop.example.com
  names:
    categories:
    - all
    kind: Database
    listKind: DatabaseList
    plural: databases
    shortNames:
    - dbs
    singular: database
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.instances
      name: Instances
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .spec.storage.size
      name: Size
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1
    schema:
      openAPIV3Schema:
        description: Database is a group of servers that hold the same data.
        properties:
          apiVersion:
            description: The version of this object's schema.
            type: string
          kind:
            description: The name of this object's kind.
            type: string
          metadata:
            type: object
          spec:
            description: What the database should be like.
            properties:
              affinity:
                description: On which nodes its servers may run.
                properties:
                  nodeAffinity:
                    properties:
                      requiredDuringSchedulingIgnoredDuringExecution:
                        properties:
                          nodeSelectorTerms:
                            items:
                              properties:
                                matchExpressions:
                                  items:
                                    properties:
                                      key:
                                        type: string
                                      operator:
                                        type: string
                                      values:
                                        items:
                                          type: string
                                        type: array
                                        x-kubernetes-list-type: atomic
                                    required:
                                    - key
                                    - operator
                                    type: object
                                  type: array
                                  x-kubernetes-list-type: atomic
                              type: object
                              x-kubernetes-map-type: atomic
                            type: array
                            x-kubernetes-list-type: atomic
                        required:
                        - nodeSelectorTerms
                        type: object
                        x-kubernetes-map-type: atomic
                    type: object
                type: object
              backup:
                default: {}
                description: When the data is copied, and how long copies are kept.
                properties:
                  retention:
                    default: 720h
                    description: The age at which a copy goes.
                    format: duration
                    type: string
                  schedule:
                    default: 0 3 * * *
                    maxLength: 100
                    pattern: ^(\S+\s+){4}\S+$
                    type: string
                  targets:
                    items:
                      maxLength: 253
                      type: string
                    maxItems: 8
                    type: array
                    x-kubernetes-list-type: set
                type: object
              databases:
                default:
                - app
                description: Their names.
                items:
                  maxLength: 63
                  minLength: 1
                  type: string
                maxItems: 32
                type: array
                x-kubernetes-list-type: set
              engine:
                description: Which program serves the data.
                oneOf:
                - required:
                  - mariadb
                - required:
                  - postgres
                properties:
                  mariadb:
                    properties:
                      version:
                        type: string
                    required:
                    - version
                    type: object
                  postgres:
                    properties:
                      parameters:
                        additionalProperties:
                          type: string
                        description: Lines of its configuration file.
                        type: object
                      version:
                        enum:
                        - "16"
                        - "17"
                        - "18"
                        type: string
                    required:
                    - version
                    type: object
                type: object
              instances:
                default: 1
                description: The number of its servers.
                format: int32
                maximum: 9
                minimum: 1
                type: integer
              podTemplate:
                description: What is put over the Pods that are made.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              resources:
                description: What each server may take.
                properties:
                  limits:
                    additionalProperties:
                      anyOf:
                      - type: integer
                      - type: string
                      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                      x-kubernetes-int-or-string: true
                    type: object
                type: object
              storage:
                description: The volume of each server.
                properties:
                  className:
                    maxLength: 253
                    type: string
                    x-kubernetes-validations:
                    - message: the class is for life
                      rule: self == oldSelf
                  size:
                    maxLength: 20
                    pattern: ^[0-9]+[KMGT]i$
                    type: string
                required:
                - size
                type: object
                x-kubernetes-validations:
                - message: storage never shrinks
                  rule: quantity(self.size).compareTo(quantity(oldSelf.size)) >= 0
              users:
                description: Who may log in.
                items:
                  properties:
                    databases:
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 8
                      type: array
                      x-kubernetes-list-type: set
                    name:
                      maxLength: 63
                      pattern: ^[a-z_][a-z0-9_]*$
                      type: string
                    privileges:
                      default: read
                      enum:
                      - read
                      - write
                      - all
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
            required:
            - engine
            - storage
            type: object
            x-kubernetes-validations:
            - fieldPath: .users
              messageExpression: '"there are only these databases: " + self.databases.join(", ")'
              reason: FieldValueForbidden
              rule: '!has(self.users) || self.users.all(user, !has(user.databases) || user.databases.all(it, it in self.databases))'
          status:
            description: What the operator last saw.
            properties:
              conditions:
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      maxLength: 316
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              instances:
                format: int32
                type: integer
              selector:
                type: string
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.instances
        statusReplicasPath: .status.instances
      status: {}
