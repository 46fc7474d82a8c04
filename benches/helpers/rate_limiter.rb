# For benches/merging: sends requests through Rack::Attack, with a limit of 20, and prints how many pass.
# The arguments are a Redis port, a database, a user, and the number of requests.
require "rack/attack"
require "redis"

port, db, user, requests = ARGV
Rack::Attack.cache.store = Redis.new(port: port.to_i, db: db.to_i)
Rack::Attack.throttle("users", limit: 20, period: 365 * 86_400) { |request| request.params["user"] }
application = Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, ["hello"]] }))
puts(requests.to_i.times.count { application.get("/?user=#{user}").ok? })
