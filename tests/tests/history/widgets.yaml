# A CRD that the history test deletes and restores. Its objects are stored in a version that is not served.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - name: v1beta1
    served: false
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer}}}}
  - name: v1
    served: true
    storage: false
    schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer}}}}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: a}, size: 1}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: b}, size: 2}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: deleted-earlier}, size: 3}
