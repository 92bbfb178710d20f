# Rewrites the output of `cargo test` so that a test that reported a skip (tests/skip) does not look like a pass.
# The harness prints a test's name and its result separately, so a SKIPPED line of another thread can fall between them.

/^SKIPPED / {
  name = substr($2, 1, length($2) - 1)
  reasons[name] = substr($0, length($1 $2) + 3)
  next
}
/^test .* \.\.\. $/ { started = $0; next }
started != "" && $0 == "" { next }
started != "" { $0 = started $0; started = "" }
/^test .* \.\.\. ok$/ && ($2 in reasons) {
  print "test " $2 " ... skipped: " reasons[$2]
  delete reasons[$2]
  skipped++
  fflush()
  next
}
/^test result: / {
  # Remaining skips were reported by a thread that is not named after a test, or by a test that then failed.
  for (name in reasons) print "test " name " ... skipped: " reasons[name]
  $4 -= skipped
  $8 += skipped
  skipped = 0
  split("", reasons)
}
{ print; fflush() }
