# Listeners on other ports than 80 and 443. The UDP backend is a socket of the test.
apiVersion: v1
kind: Service
metadata: {name: datagrams}
spec:
  ports: [{name: echo, port: 53, protocol: UDP}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: datagrams, labels: {kubernetes.io/service-name: datagrams}}
addressType: IPv4
ports: [{name: echo, port: 5353, protocol: UDP}]
endpoints: [{addresses: [198.51.100.78]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: ports}
spec:
  gatewayClassName: kactor
  allowedListeners: {namespaces: {from: Same}}
  listeners:
  - {name: tcp, port: 9000, protocol: TCP}
  - {name: udp, port: 9000, protocol: UDP}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: tcp}
spec:
  parentRefs: [{name: ports}]
  rules: [{backendRefs: [{name: backends, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: udp}
spec:
  parentRefs: [{name: ports}]
  rules: [{backendRefs: [{name: datagrams, port: 53}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: more}
spec:
  parentRef: {name: ports}
  listeners:
  - {name: https, port: 9001, protocol: HTTPS, tls: {certificateRefs: [{name: guarded}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: more}
spec:
  parentRefs: [{name: more, kind: ListenerSet}]
  rules: [{matches: [{path: {value: /more}}], backendRefs: [{name: backends, port: 80}]}]
