server.port: 8080
spring:
  application.name: gateway
  cloud.gateway.server.webflux.routes:
    - id: orders
      uri: lb://orders
      predicates:
        - Path=/orders/**
eureka.client.service-url.defaultZone: http://localhost:8761/eureka/
