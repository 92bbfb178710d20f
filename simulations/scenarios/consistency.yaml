# API clients use all hosts while leaders are cut off, answers come late, hosts restart alone and a disk is rolled back.
name: consistency
hosts: 3+0
apiClients: true
faults:
  # Followers lag, and writes return to earlier values.
  - at 0s slow network by 30ms for 2040ms
  - at 5s slow network by 20ms for 8s
  # The leader reaches nobody, and the last acknowledgments arrive after another leader has taken over.
  - at 2s slow leader by 2s for 100ms
  - at 2040ms cut leader -> c2 for 2500ms
  - at 2040ms cut leader -> c3 for 2500ms
  # Followers forward writes, get no answer, and then get a new leader.
  - at 7s cut leader -> c1 for 2s
  - at 7s slow leader by 1500ms for 2s
  - at 11s cut leader -> c2 for 2s
  - at 12s kill leader for 1s
  # A host restarts without a quorum.
  - at 16s kill c1 for 3s
  - at 16s kill c2 for 3s
  - at 16s kill c3 for 500ms
  # Only c1 and c3 have the latest writes. Then c3 loses them and restarts twice while c1 is down.
  - at 22s isolate c2 for 3100ms
  - at 25s kill c1 for 7s
  - at 25s kill c3 for 500ms
  - at 25100ms roll back disk of c3
  - at 28s kill c3 for 500ms
lasts: 36s
