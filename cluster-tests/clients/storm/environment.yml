channels: [conda-forge, nodefaults]
dependencies: [openjdk=8.0.472]
