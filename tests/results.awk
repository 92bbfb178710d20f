# Passes on the output of cargo-nextest and of the doctests, and appends a row for each test to the file `results`:
# the result, seconds, the test program, the test, and the reason of a skip.
#
# nextest counts a test that returned early as passed. Those that wrote to the file `skips` become SKIP here, and
# nextest's own totals are dropped. Exits with 1 unless each test that nextest announced has a row.

function skip_reason(test,    line, fields, reason) {
  while ((getline line < skips) > 0) {
    split(line, fields, "\t")
    if (fields[1] == test) reason = fields[2]
  }
  close(skips)
  return reason
}

BEGIN { OFS = "\t" }
/^ +Starting [0-9]+ tests? across / && !announced { announced = $2; print "Starting " announced " tests"; next }
/^ +Summary \[/ { is_finished = 1; next }
!is_finished && /^ +[A-Z][-A-Z0-9+ ]* \[ *[0-9.]+s\] \( *[0-9]+\/[0-9]+\) / {
  match($0, /[0-9.]+s\]/)
  seconds = substr($0, RSTART, RLENGTH - 2)
  result = $1 == "PASS" || $1 == "LEAK" ? "PASS" : "FAIL"
  reason = result == "PASS" ? skip_reason($(NF - 1) " " $NF) : ""
  if (reason != "") sub(/PASS|LEAK/, result = "SKIP")
  print result, seconds, $(NF - 1), $NF, reason >>results
  n_rows++
}
/^test .* \(line [0-9]+\).* \.\.\. (ok|FAILED)$/ {
  print $NF == "ok" ? "PASS" : "FAIL", "", "doctest", substr($0, 6, index($0, " ... ") - 6), "" >>results
}
{ print; fflush() }
END {
  if (n_rows && n_rows == announced) exit
  print "nextest announced " announced + 0 " tests, but " n_rows + 0 " have a result"
  exit 1
}
