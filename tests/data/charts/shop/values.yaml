image: demo:1
web:
  replicas: 2
carts:
  replicas: 2
database:
  instances: 1
  size: 1Gi
# The clientConfig of a webhook that validates databases.
webhook: {}
