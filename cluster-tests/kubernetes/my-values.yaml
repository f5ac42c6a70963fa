image: localhost/tristream:1
restart: { image: "localhost/kubectl:1" }
zones: { az-a: z1, az-b: z2, az-c: z3 }
storage: { className: local }
resources: { requests: { cpu: 400m, memory: 512Mi }, limits: { memory: 1Gi } }
proxy: { enabled: true }
open: true
