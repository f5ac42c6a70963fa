channels: [conda-forge, nodefaults]
dependencies: [openjdk=21.0.10, postgresql=15.18]
