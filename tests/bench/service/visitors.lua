-- For wrk: the visitors take turns. The arguments are the tokens of their sessions.
local requests = {}
local turn = 0

function init(tokens)
  for number, token in ipairs(tokens) do
    requests[number] = wrk.format("GET", wrk.path, { Cookie = "sessionid=" .. token })
  end
end

function request()
  turn = turn % #requests + 1
  return requests[turn]
end

-- The last line of the output: the requests, and the failed ones.
function done(summary)
  local errors = summary.errors
  print(summary.requests, errors.status + errors.timeout + errors.connect + errors.read + errors.write)
end
